// The script of the page at /ui. Once a second it reads /status, /shards, /metrics and /slowlog of
// the node that served it. Everything from the node enters the page as text, never as markup.
/* global document, location, Text */

/**
 * @typedef {{id: string, client_address: string, voter?: boolean, read_replica?: boolean,
 *   state?: "serving" | "loading" | "down", durable_index?: number | null}} Member
 * @typedef {{code: string, severity: string, text: string, remedy: string}} Warning
 * @typedef {{me: Member, leader: Member | null, followers: Member[], role: string,
 *   warnings: string[], warning_details: Warning[], silent_members: string[], tolerated_failures: number | null,
 *   login: string, version: string, cluster: string, cluster_format: number, term: number}} Status
 * @typedef {{name: string, own: boolean, leaving: boolean, slots: number, leader: string | null, health: string, keys: number | null, memory_bytes: number | null, memory_limit_bytes: number | null}} Shard
 * @typedef {{shards: Shard[], slots_to_move: number, move: {from: string, to: string} | null, problem: string}} Layout
 * @typedef {[id: number, atSeconds: number, micros: number, args: (string | {hex: string})[],
 *   address: string, name: string]} SlowRequest
 * @typedef {{at: number, node: string, values: Map<string, number>}} Metrics
 * @typedef {{at: number, requests: number, latency: number, memory: number}} Point NaN is a gap.
 */

const INTERVAL_MS = 1000;
const TIMEOUT_MS = 3000;
const HISTORY_MS = 120_000;
/** The first format of a cluster that can have shards. */
const SHARDS_FORMAT = 3;
/** How the health of a shard is shown. @type {Record<string, [tone: string, text: string] | undefined>} */
const SHARD_STATES = { serving: ["good", "Serving"], down: ["bad", "Doesn't answer"], "in doubt": ["bad", "Rolled back to an old copy"] };
/** The free share of the disk, and the age of a backup, from which the alert rules warn. */
const LOW_DISK = 0.15;
const OLD_BACKUP_S = 26 * 3600;
/** The text of a warning has its remedy behind a colon, except that these have their cause there. */
const ENDS_IN_CAUSE = ["not_serving", "no_leader", "replacement_blocked", "awaiting_cluster", "awaiting_restore",
  "join_refused", "client_ca_irregular", "certificate_files_unusable", "script_refused", "move_failed", "link_down",
  "address_unresolved", "link_unencrypted"];
const SLOW_ROWS = 10;
const SLOW_REQUEST_CHARS = 160;

/** The value of the header Authorization, or "". It is kept only while the page is open. */
let authorization = "";
/** @type {Point[]} */
let points = [];
/** @type {Metrics | undefined} */
let lastMetrics;
/** @type {Status | undefined} */
let lastStatus;
let lastAnswerAt = 0;
let mayReadSlowLog = true;
let isServedWithoutLogin = false;

/** @param {string} id */
const find = (id) => /** @type {HTMLInputElement} */ (document.getElementById(id));

/** @param {string} tag @param {string} className @param {(Node | string)[]} children */
function element(tag, className, ...children) {
  const made = Object.assign(document.createElement(tag), { className });
  made.append(...children);
  return made;
}

/**
 * Replaces only the children that differ, so that a selection or the focus survives a refresh.
 * @param {string} id @param {(Node | string)[]} children
 */
function fill(id, ...children) {
  const parent = find(id);
  children.forEach((child, at) => {
    const [old, node] = [parent.childNodes[at], typeof child === "string" ? new Text(child) : child];
    if (!old) parent.append(node);
    else if (!old.isEqualNode(node)) old.replaceWith(node);
  });
  while (parent.childNodes.length > children.length) parent.lastChild?.remove();
}

/** @param {number} value @param {number} step @param {string[]} units */
function scaled(value, step, units) {
  const power = Math.min(Math.floor(Math.log(Math.max(value, 1)) / Math.log(step)), units.length - 1);
  return Number((value / step ** power).toPrecision(3)) + units[power];
}
/** @param {number} value */
const bytes = (value) => scaled(value, 1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
/** @param {number} seconds */
const duration = (seconds) => scaled(seconds * 1e6, 1000, [" µs", " ms", " s"]);
/** @param {number} number @param {string} one */
const count = (number, one, many = `${one}s`) => `${number.toLocaleString("en")} ${number === 1 ? one : many}`;
/** @param {Status} status */
const membersOf = ({ leader, followers }) => (leader ? [leader, ...followers] : followers);
/** @param {Status} status */
const sortedMembers = (status) => membersOf(status).toSorted((a, b) => a.id.localeCompare(b.id, "en", { numeric: true }));
/** @param {Status} status @param {string[]} codes */
const warnsOf = (status, ...codes) => status.warning_details.some(({ code }) => codes.includes(code));
/** @param {Status} status */
const isRelayed = (status) => warnsOf(status, "leader_link_lost");

/** An error that the node has answered with. */
class Refusal extends Error {
  /** @param {number} status @param {string} message */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** Reads a route beside /ui, which a proxy may have put below a prefix. @param {string} route */
async function read(route) {
  const response = await fetch(location.origin + location.pathname.replace(/ui\/?$/, route), {
    headers: { "X-Requested-With": "fetch", ...(authorization && { Authorization: authorization }) },
    cache: "no-store",
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  if (response.ok) return response;
  throw new Refusal(response.status, (await response.json()).message);
}

/** @param {string} tone @param {string} headline @param {string} explanation */
function showVerdict(tone, headline, explanation) {
  find("verdict").className = `card ${tone}`;
  fill("headline", headline);
  fill("explanation", explanation);
  document.title = `${headline} · raftcache`;
}

/** @param {Status} status @param {Layout} [layout] @returns {[tone: string, headline: string, explanation: string]} */
function verdict(status, layout) {
  const { me, leader, warnings, tolerated_failures: spare } = status;
  if (status.role === "joining") return ["warn", `${me.id} hasn't joined a cluster yet`, "It serves no keys until it has."];
  if (warnsOf(status, "not_serving", "blocked_by_other_cluster")) {
    const headline = me.read_replica ? `The read replica ${me.id} doesn't serve` : `${me.id} doesn't trust its data`;
    return ["bad", headline, "It refuses requests. Use another member."];
  }
  if (isRelayed(status)) return ["warn", `${me.id} is cut off from the leader`, "Another member passes its requests on."];
  const voters = membersOf(status).filter((member) => member.voter);
  if (!leader) {
    const responding = voters.filter(({ id }) => !status.silent_members.includes(id));
    const cause = 2 * responding.length > voters.length ? "An election is in progress." : "The majority doesn't respond: it is down, or this node is cut off.";
    return ["bad", `${me.id} has no leader`, `${cause} Until that ends, it serves only stale reads.`];
  }
  const own = layout?.shards.find((shard) => shard.own && (shard.slots > 0 || !shard.leaving));
  if (layout && !own) return ["warn", "This shard isn't part of a cluster", "It gets keys after “cachecli shards add”."];
  const failed = layout?.shards.filter(({ health }) => SHARD_STATES[health]?.[0] === "bad") ?? [];
  if (failed.length > 0) {
    const subject = failed.length === 1 ? `Shard ${failed[0].name} doesn't` : `${failed.length} shards don't`;
    return ["bad", `${subject} serve`, "Requests for those slots are refused. The other shards keep serving."];
  }
  const margin = spare === null ? "It hasn't reported how many nodes may fail."
    : spare === 0 ? "There is no spare voter: the next failure may stop writes."
    : `${spare} of ${voters.length} voters may fail, and writes continue.`;
  const headline = warnings.length > 0 ? "The cluster needs attention"
    : spare === 0 ? "The cluster works, but no node may fail" : "The cluster is healthy";
  // Of the other shards, a node knows only whether they serve.
  const lead = own ? `All shards serve. ${leader.id} leads shard ${own.name}.` : `${leader.id} leads.`;
  return [warnings.length > 0 || spare === 0 ? "warn" : "good", headline, `${lead} ${margin}`];
}

/** @param {Warning} warning */
function warningItem({ code, severity, text, remedy }) {
  const hasRemedy = text.includes(": ") && !ENDS_IN_CAUSE.includes(code);
  return element("li", `card ${severity}`, element("p", "", text), hasRemedy ? "" : element("small", "", remedy));
}

/** @param {Status} status */
const newestIndex = (status) => Math.max(0, ...membersOf(status).map((member) => member.durable_index ?? 0));

/** @param {Member} member @param {Status} status @returns {[tone: string, text: string]} */
function stateOf({ id, state, durable_index: index }, status) {
  if (status.silent_members.includes(id)) return ["bad", `Not responding to ${status.leader ? "the leader" : "this node"}`];
  if (state === "down") return ["bad", "Not responding to this node"];
  if (state === "loading") return ["warn", "Running, but not serving"];
  if (typeof index !== "number" || !status.leader || isRelayed(status)) return ["", "Progress unknown"];
  // Under load some entries are always in flight, so only those of the last refresh are due.
  const newest = newestIndex(status);
  if (index >= Math.min(newest, newestIndex(lastStatus ?? status))) return ["good", "Up to date"];
  return ["warn", `${count(newest - index, "entry", "entries")} behind`];
}

/** Links to the page of another node. @param {string} address */
const linkTo = (address) =>
  /^[\w.:[\]-]+$/.test(address) ? Object.assign(element("a", "", address), { href: `//${address}/ui` }) : address;

/** @param {Member} member @param {Status} status @param {[tone: string, text: string]} [shown] */
function memberItem(member, status, shown = stateOf(member, status)) {
  const { id, client_address: address } = member;
  const isOwn = id === status.me.id && address === status.me.client_address;
  const follows = status.leader && !status.silent_members.includes(id);
  const ofOther = !member.voter ? "learner" : follows ? "follower" : "voter";
  const role = member.read_replica ? "replica" : member === status.leader ? "leader" : isOwn ? status.role : ofOther;
  const [tone, state] = shown;
  return element("li", `card ${tone}`,
    element("div", "row", element("b", "", id), element("span", `role ${role}`, role)),
    element("small", "", isOwn ? address : linkTo(address), isOwn ? " · this node" : ""),
    element("p", "state", state));
}

/** @param {Status} status @returns {Promise<Layout | undefined>} Nothing in a cluster without shards. */
async function readLayout(status) {
  if (status.role === "joining" || status.cluster_format < SHARDS_FORMAT) return;
  try {
    const layout = await (await read("shards")).json();
    if (layout.shards.length !== 1 || !layout.shards[0].own) return layout;
  } catch (error) {
    // A node that refuses requests still has a status to show.
    if (!(error instanceof Refusal)) throw error;
  }
}

/** @param {Layout} layout @param {Status} status */
function showShards({ shards, slots_to_move: left, move, problem }, status) {
  const detail = problem || (move && `now from ${move.from} to ${move.to}`);
  fill("balance", left > 0 ? `${count(left, "slot")} to move` : "balanced", detail ? ` · ${detail}` : "");
  fill("shards", ...shards.map(({ name, own, leaving, slots, leader, health, keys, memory_bytes: used, memory_limit_bytes: limit }) => {
    const address = own ? status.leader?.client_address : leader;
    const [tone, state] = SHARD_STATES[health] ?? ["", "Not asked yet"];
    const size = keys === null ? "" : ` · ${count(keys, "key")} · ${bytes(used ?? 0)} of ${bytes(limit ?? 0)}`;
    return element("li", `card ${tone}`,
      element("div", "row", element("b", "", name), element("span", "role", count(slots, "slot"), leaving ? ", leaving" : "")),
      element("small", "", own ? "This shard · leader " : "Last known leader ", address ? linkTo(address) : "unknown"),
      element("p", "state", state, size));
  }));
}

/** @param {Status} status @param {Layout} [layout] */
function showStatus(status, layout) {
  showVerdict(...verdict(status, layout));
  if (layout) showShards(layout, status);
  find("sharding").hidden = !layout?.shards.length;
  fill("node", `as ${status.me.id} sees it`);
  fill("warnings", ...status.warning_details.map(warningItem));
  fill("members", ...sortedMembers(status).map((member) => memberItem(member, status)));
  fill("facts", `Version ${status.version} · cluster ${status.cluster.slice(0, 8)} · format ${
    status.cluster_format} · term ${status.term} · login ${status.login}`);
  fill("account", authorization ? "Log out" : "Log in");
  find("account").hidden = status.login === "open" && !authorization;
  [lastStatus, lastAnswerAt] = [status, Date.now()];
}

/** @param {string} text @returns {Metrics} */
function parseMetrics(text) {
  const samples = Array.from(text.matchAll(/^raftcache_(.+) (\S+)$/gm));
  const node = samples.find(([, name]) => name.startsWith("node_info"))?.[1] ?? "";
  return { at: Date.now(), node, values: new Map(samples.map(([, name, value]) => [name, Number(value)])) };
}

/**
 * The requests per second between two readings, and the 99th percentile of their durations as the
 * upper bound of its bucket. Requests of monitoring, like those of this page, are left out.
 * @param {Metrics} before @param {Metrics} now
 */
function traffic(before, now) {
  const rises = Array.from(now.values, ([name, value]) => ({ name, rise: value - (before.values.get(name) ?? 0) }));
  const requests = rises.filter(({ name, rise }) =>
    rise > 0 && name.startsWith("requests_total") && !/"http",command="(status|shards|other)"/.test(name));
  /** @type {Map<number, number>} */
  const buckets = new Map();
  for (const { name, rise } of rises) {
    const [, bound, protocol] = /^request_duration_seconds_bucket\{le="(.*)",(.*)\}/.exec(name) ?? [];
    if (!bound || !requests.some((it) => it.name.includes(protocol))) continue;
    buckets.set(Number(bound) || Infinity, (buckets.get(Number(bound) || Infinity) ?? 0) + rise);
  }
  const total = buckets.get(Infinity) ?? 0;
  const bounds = [...buckets.keys()].filter(Number.isFinite);
  const latency = bounds.find((bound) => (buckets.get(bound) ?? 0) >= 0.99 * total) ?? Math.max(...bounds);
  const sum = requests.reduce((sum, { rise }) => sum + rise, 0);
  return { requests: (1000 * sum) / (now.at - before.at), latency: total > 0 ? latency : NaN };
}

/** @param {string} tag @param {Record<string, string>} attributes */
function shape(tag, attributes) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  return made;
}

/**
 * @param {"requests" | "latency" | "memory"} id @param {string} title
 * @param {(value: number) => string} format @param {string} note
 */
function showChart(id, title, format, note) {
  const latest = points[points.length - 1];
  const spanMs = Math.max(latest.at - points[0].at, HISTORY_MS / 8);
  const peak = Math.max(0, ...points.map((point) => point[id] || 0));
  /** @type {number[][][]} The stretches between gaps, as coordinates from 0 to 100. */
  const runs = [[]];
  for (const { at, [id]: value } of points) {
    if (Number.isNaN(value)) runs.push([]);
    else runs[runs.length - 1].push([100 - (100 * (latest.at - at)) / spanMs, 100 - (100 * value) / (peak || 1)]);
  }
  const chart = shape("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" });
  for (const run of runs.filter((run) => run.length > 0)) {
    const d = `M${run[0]}L${run.join(" ")}`;
    chart.append(shape("path", { class: "area", d: `${d}V100H${run[0][0]}` }), shape("path", { class: "line", d }));
  }
  const value = Number.isNaN(latest[id]) ? "–" : format(latest[id]);
  fill(id, element("figcaption", "", title, element("b", "", value), element("small", "", note)),
    element("small", "scale", `peak ${format(peak)}`), chart);
}

/** @param {string} tone @param {string} title @param {string} text */
const fact = (tone, title, text) => element("li", `card ${tone}`, element("b", "", title), element("p", "state", text));

/** @param {number} seconds */
function age(seconds) {
  if (seconds < 2 * 3600) return count(Math.max(0, Math.round(seconds / 60)), "minute");
  return seconds < 48 * 3600 ? count(Math.round(seconds / 3600), "hour") : count(Math.round(seconds / 86400), "day");
}

/** Shows the free disk and the age of the last backup. @param {Metrics} metrics */
function showStorage({ at, values }) {
  const [free = 0, size = 0, backup = 0] =
    ["disk_free_bytes", "disk_size_bytes", "last_backup_timestamp_seconds"].map((name) => values.get(name));
  const facts = [];
  if (size > 0) facts.push(fact(free < LOW_DISK * size ? "warn" : "good", "Disk", `${bytes(free)} of ${bytes(size)} free`));
  const seconds = at / 1000 - backup;
  if (backup > 0) facts.push(fact(seconds > OLD_BACKUP_S ? "warn" : "good", "Last backup", `${age(seconds)} ago`));
  else facts.push(fact("warn", "Last backup", "There has been none"));
  fill("storage", ...facts);
}

/** @param {Metrics} now */
function showMetrics(now) {
  /** @param {string} name */
  const gauge = (name, metrics = now) => metrics.values.get(name) ?? 0;
  // Counters are reset at a restart, and a load balancer may have chosen another node.
  const before = lastMetrics?.node === now.node && gauge("uptime_seconds", lastMetrics) <= gauge("uptime_seconds") && lastMetrics;
  const rates = before ? traffic(before, now) : { requests: NaN, latency: NaN };
  points = points.filter(({ at }) => at > now.at - HISTORY_MS);
  points.push({ at: now.at, memory: gauge("memory_bytes"), ...rates });
  lastMetrics = now;
  showChart("requests", "Requests", (rate) => `${scaled(rate, 1000, ["", "k", "M"])}/s`, count(gauge("connections"), "connection"));
  showChart("latency", "Latency", duration, "99 % of requests are at least this fast");
  showChart("memory", "Memory", bytes, `of ${bytes(gauge("memory_limit_bytes"))}, for ${count(gauge("keys"), "key")}`);
  showStorage(now);
}

/** @param {SlowRequest} request */
function slowRow([, atSeconds, micros, args, address, name]) {
  const shown = args.map((arg) => (typeof arg !== "string" ? `0x${arg.hex}` : /^[^\s"]+$/.test(arg) ? arg : JSON.stringify(arg)));
  // The slow log has the arguments of Redis commands, and of other requests only the protocol.
  const text = shown.join(" ").replace(/^(binary|http|text)$/, "(a request in the $1 protocol)");
  const request = text.length > SLOW_REQUEST_CHARS ? `${text.slice(0, SLOW_REQUEST_CHARS)}…` : text;
  const at = new Date(atSeconds * 1000);
  const when = at.toDateString() === new Date().toDateString() ? at.toLocaleTimeString() : at.toLocaleDateString();
  return element("tr", "", ...[duration(micros / 1e6), request, name || address, when].map((cell) => element("td", "", cell)));
}

async function showSlowLog() {
  /** @type {SlowRequest[]} */
  let requests = [];
  let note = "No request has been slow.";
  try {
    requests = (await (await read("slowlog")).json()).result;
  } catch (error) {
    if (!(error instanceof Refusal)) throw error;
    // Asking again would only fill the ACL LOG.
    mayReadSlowLog = error.status !== 403;
    note = `The slow log can't be shown: ${error.message}`;
  }
  fill("slow-rows", ...requests.sort((a, b) => b[2] - a[2]).slice(0, SLOW_ROWS).map(slowRow));
  fill("no-slow", requests.length > 0 ? "" : note);
  find("slow").hidden = requests.length === 0;
}

/** @param {string} denial Why the last login has failed, or "". */
function askForLogin(denial) {
  // The form can be left only if the node shows its status without a login.
  find("cancel").hidden = !isServedWithoutLogin;
  [authorization, mayReadSlowLog] = ["", true];
  [find("login").hidden, find("main").hidden, find("account").hidden] = [false, true, true];
  document.title = "Log in · raftcache";
  fill("denial", denial);
  find("password").focus();
}

/** Says that the node is gone, and greys out what it has said before. @param {unknown} error */
function showFailure(error) {
  const name = lastStatus?.me.id ?? "This node";
  const cause = error instanceof Refusal ? `It says: ${error.message}.` : "It is down, or this browser can't reach it.";
  const age = `What you see is from ${new Date(lastAnswerAt).toLocaleTimeString()}. Try the link of another member.`;
  showVerdict("bad", `${name} ${error instanceof Refusal ? "gives no status" : "doesn't answer"}`, `${cause} ${lastStatus ? age : ""}`);
  fill("warnings");
  const status = lastStatus;
  if (status) {
    /** @type {(member: Member) => [tone: string, text: string]} */
    const shown = ({ id }) => (id === status.me.id ? ["bad", "Gives no status"] : ["", "Progress unknown"]);
    fill("members", ...sortedMembers(status).map((member) => memberItem(member, status, shown(member))));
  }
  if (lastMetrics) points.push({ at: Date.now(), requests: NaN, latency: NaN, memory: NaN });
  lastMetrics = undefined;
}

async function refresh() {
  const used = authorization;
  try {
    const status = await (await read("status")).json();
    isServedWithoutLogin ||= !used;
    showStatus(status, await readLayout(status));
    showMetrics(parseMetrics(await (await read("metrics")).text()));
    if (mayReadSlowLog) await showSlowLog();
    find("main").className = "";
  } catch (error) {
    // The user may have logged in while the request was in flight.
    if (used !== authorization) return;
    if (error instanceof Refusal && [401, 403].includes(error.status)) {
      isServedWithoutLogin &&= Boolean(used);
      return askForLogin(used && error.message);
    }
    showFailure(error);
    find("main").className = "stale";
  }
  find("main").hidden = !find("login").hidden;
}

find("account").onclick = () => (authorization ? location.reload() : askForLogin(""));
find("cancel").onclick = () => {
  find("password").value = "";
  find("login").hidden = true;
};
find("login").onsubmit = (event) => {
  event.preventDefault();
  const login = new TextEncoder().encode(`${find("user").value}:${find("password").value}`);
  authorization = `Basic ${btoa(String.fromCharCode(...login))}`;
  find("password").value = "";
  find("login").hidden = true;
};

// While the form is open, nothing is sent, so a wrong password is tried only once.
for (;;) {
  if (find("login").hidden) await refresh();
  await new Promise((resolve) => setTimeout(resolve, find("login").hidden ? INTERVAL_MS : 100));
}
