// The types of raftcache.mjs, whose comments explain each function.

/// <reference types="node" />

import type { Buffer } from 'node:buffer';

export type Bytes = string | Uint8Array;
export type Key = Bytes | { name: Bytes; db?: number };
export type Integer = number | bigint;
export type Word = Bytes | Integer;
export type CallResult = null | bigint | number | string | Buffer | Refused | CallResult[];

export interface Item { value: Buffer; version: bigint }
export interface Stored { stored: boolean; version: bigint }
export interface ReadOptions { stale?: boolean }
export interface CallOptions extends ReadOptions { db?: number }
export interface SetOptions {
  ttlMs?: Integer; atMs?: Integer; keepTtl?: boolean;
  nx?: boolean; xx?: boolean; ifValue?: Bytes; ifVersion?: Integer;
}
export interface ClientOptions {
  /** A blocking command gets its own wait on top of this timeout. */
  timeoutMs?: number;
  session?: boolean; user?: string; password?: Bytes;
  tls?: boolean; tlsCa?: string; tlsCert?: string; tlsKey?: string;
}
export interface Member {
  name: string; node: bigint; peerAddress: string; clientAddress: string; voter: boolean; leader: boolean;
}
export interface Status {
  name: string; node: bigint; cluster: bigint; leader: string | null;
  role: 'follower' | 'candidate' | 'leader' | 'learner' | 'joining';
  term: bigint; last: bigint; durable: bigint; commit: bigint; applied: bigint;
  logBytes: bigint; keys: bigint; memoryBytes: bigint; memoryLimitBytes: bigint;
  stateHash: bigint; logTimeMs: bigint; clockOffsetMs: bigint; members: Member[]; warnings: string[];
}

export const NO_DEADLINE: -1n;
export const LIMITS: Record<
  'key' | 'value' | 'name' | 'commands' | 'request' | 'reply' | 'password' | 'words' | 'levels', number>;

export class CacheError extends Error {}
export class Unreachable extends CacheError {}
export class OutcomeUnknown extends CacheError {}
export class Refused extends CacheError {
  constructor(kind: string, message?: string);
  kind: string;
}

/** A request whose result has the type T. */
export interface Request<T = unknown> {
  encode(): Buffer;
  decode(input: Buffer): { outcome: T | CacheError; length: number } | null;
}
type Outcomes<R, Failure> = { -readonly [I in keyof R]: R[I] extends Request<infer T> ? T | Failure : never };
type Guards = readonly (readonly [Key, Integer])[];

/** The requests for which a client has a method of the same name. */
interface Calls {
  ping(): Request<void>;
  get(key: Key, options?: ReadOptions): Request<Item | null>;
  set(key: Key, value: Bytes, options?: SetOptions): Request<Stored>;
  delete(key: Key): Request<boolean>;
  exists(key: Key, options?: ReadOptions): Request<boolean>;
  expire(key: Key, options: { ttlMs: Integer } | { atMs: Integer }): Request<boolean>;
  persist(key: Key): Request<boolean>;
  ttl(key: Key, options?: ReadOptions): Request<bigint | null>;
  incr(key: Key, by?: Integer): Request<bigint>;
  mget(keys: readonly Key[], options?: ReadOptions): Request<(Item | null)[]>;
  mset(pairs: readonly (readonly [Key, Bytes])[]): Request<Stored[]>;
  count(db?: number, options?: ReadOptions): Request<bigint>;
  clear(db: number | null): Request<void>;
  join(name: string, peerAddress: string): Request<void>;
  leave(nameOrAddress: string): Request<void>;
  members(): Request<Member[]>;
  transfer(to?: string): Request<void>;
  status(): Request<Status>;
}

export const request: Calls & {
  /** A batch takes the requests on one key or database, and a `command` on a collection. */
  batch<const R extends readonly Request[]>(commands: R, guards?: Guards, options?: ReadOptions):
    Request<Outcomes<R, Refused>>;
  command(words: readonly Word[], options?: CallOptions & { effect?: 0 | 1 | 2 }): Request<CallResult>;
  openSession(): Request<bigint>;
  stamped<T>(session: Integer, sequence: Integer, write: Request<T>): Request<T>;
  auth(user: string, password: Bytes): Request<void>;
  classicSet(key: Bytes, value: Bytes, ttlS?: number): Request<void>;
  classicGet(key: Bytes): Request<Buffer | null>;
  classicJoin(name: string, peerAddress: string): Request<void>;
};

type Methods = {
  [Name in keyof Calls]: Calls[Name] extends (...args: infer A) => Request<infer T> ? (...args: A) => Promise<T> : never;
};
export interface Client extends Methods {}
export class Client {
  constructor(addresses: Iterable<string>, options?: ClientOptions);
  close(): Promise<void>;
  call<T>(one: Request<T>): Promise<T>;
  runCall(words: readonly Word[], options?: CallOptions): Promise<CallResult>;
  batch<const R extends readonly Request[]>(commands: R, guards?: Guards, options?: ReadOptions):
    Promise<Outcomes<R, Refused>>;
  pipeline<const R extends readonly Request[]>(requests: R): Promise<Outcomes<R, CacheError>>;
}
