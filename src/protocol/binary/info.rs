//! The payloads of MEMBERS, STATUS, VERSION and PROBLEMS. REPLICAS has the same payload as MEMBERS.
//!
//! ```text
//! members  version u8 = 1 | count | for each: length, member
//! member   string name | u128 node | string peer address | string client address
//!          | flags u8: 1 voter, 2 leader, 4 with the next field
//!          | u64 index of the last log entry on its disk; only the leader knows it | …
//!
//! status   version u8 = 1 | string name | u128 node | u128 cluster
//!          | role u8: 0 follower, 1 candidate, 2 leader, 3 learner, 4 joining
//!          | string name of the leader, empty if there is none
//!          | u64 term
//!          | u64 index of the last log entry | u64 … of the last one on this node's disk
//!          | u64 … committed | u64 … applied
//!          | u64 bytes of the write-ahead log since the last snapshot | u64 keys
//!          | u64 bytes of data in memory | u64 limit on them
//!          | u64 hash of the data | u64 time of the cluster, ms since 1970
//!          | i64 how far that is ahead of this node's clock, ms
//!          | length, members | count | string warning, for each
//!          | …
//!
//! version  version u8 = 1 | u8 cluster format | u8 highest format that the node reads
//!          | string version of its binary | …
//!
//! problems count | problem, for each | …
//! problem  u8: 0 broken, 1 down or catching up, 2 only a warning
//!          | u128 node | u128 other end of the link, or the node again | string text
//! ```
//!
//! `u128 node` and `u128 cluster` are random numbers that identify the node's data directory and the
//! cluster. The cluster is 0 as long as the node hasn't joined one.
//!
//! Later versions may append fields where a diagram ends with `…`, so a reader skips what follows the fields
//! that it knows. The version byte changes only if a field gets another meaning, so a reader refuses a version
//! that it doesn't know.

use bytes::{BufMut, Bytes, BytesMut};

use crate::request::{MemberInfo, RoleName, Status, Version};
use crate::util::encoding::{Malformed, Reader, put_bytes};
use crate::util::format::{Format, Program};

const VERSION: u8 = 1;
const VOTER: u8 = 1;
const LEADER: u8 = 2;
const WITH_DURABLE: u8 = 4;

/// The smallest encodings of a string and of a member: their lengths.
const MIN_RECORD_BYTES: usize = 4;

/// The roles, each at the index that encodes it.
const ROLES: [RoleName; 5] = [
    RoleName::Follower,
    RoleName::Candidate,
    RoleName::Leader,
    RoleName::Learner,
    RoleName::Joining,
];

pub(super) fn put_members(output: &mut BytesMut, members: &[MemberInfo]) {
    output.put_u8(VERSION);
    output.put_u32_le(members.len() as u32);
    for member in members {
        let mut record = BytesMut::new();
        put_member(&mut record, member);
        put_bytes(output, &record);
    }
}

fn put_member(output: &mut BytesMut, member: &MemberInfo) {
    put_bytes(output, member.name.as_bytes());
    output.put_u128_le(member.node);
    put_bytes(output, member.peer_address.as_bytes());
    put_bytes(output, member.client_address.as_bytes());

    let voter = if member.voter { VOTER } else { 0 };
    let leader = if member.leader { LEADER } else { 0 };
    let known = if member.durable.is_some() { WITH_DURABLE } else { 0 };
    output.put_u8(voter | leader | known);
    if let Some(durable) = member.durable {
        output.put_u64_le(durable);
    }
}

pub(super) fn members(payload: Bytes) -> Result<Vec<MemberInfo>, Malformed> {
    let mut reader = versioned(payload)?;
    let count = reader.count(MIN_RECORD_BYTES)?;
    (0..count).map(|_| member(Reader::new(reader.bytes()?))).collect()
}

fn member(mut record: Reader) -> Result<MemberInfo, Malformed> {
    let name = record.string()?;
    let node = record.u128()?;
    let peer_address = record.string()?;
    let client_address = record.string()?;

    let flags = record.u8()?;
    let voter = flags & VOTER != 0;
    let leader = flags & LEADER != 0;
    let durable = if flags & WITH_DURABLE != 0 { Some(record.u64()?) } else { None };
    Ok(MemberInfo { name, node, peer_address, client_address, voter, leader, durable })
}

fn versioned(payload: Bytes) -> Result<Reader, Malformed> {
    let mut reader = Reader::new(payload);
    match reader.u8()? {
        VERSION => Ok(reader),
        _ => Err(Malformed("this client does not know the version")),
    }
}

pub(super) fn put_status(output: &mut BytesMut, status: &Status) {
    output.put_u8(VERSION);
    put_bytes(output, status.name.as_bytes());
    output.put_u128_le(status.node);
    output.put_u128_le(status.cluster);
    let role = ROLES.iter().position(|role| *role == status.role);
    output.put_u8(role.expect("every role has a byte") as u8);
    put_bytes(output, status.leader.as_deref().unwrap_or_default().as_bytes());

    let numbers = [
        status.term,
        status.last,
        status.durable,
        status.commit,
        status.applied,
        status.log_bytes,
        status.keys,
        status.memory_bytes,
        status.memory_limit_bytes,
        status.state_hash,
        status.log_time_ms,
    ];
    for number in numbers {
        output.put_u64_le(number);
    }
    output.put_i64_le(status.clock_offset_ms);

    let mut members = BytesMut::new();
    put_members(&mut members, &status.members);
    put_bytes(output, &members);

    output.put_u32_le(status.warnings.len() as u32);
    for warning in &status.warnings {
        put_bytes(output, warning.as_bytes());
    }
}

pub(super) fn status(payload: Bytes) -> Result<Status, Malformed> {
    let mut reader = versioned(payload)?;
    Ok(Status {
        name: reader.string()?,
        node: reader.u128()?,
        cluster: reader.u128()?,
        role: *ROLES.get(usize::from(reader.u8()?)).ok_or(Malformed("unknown role"))?,
        leader: Some(reader.string()?).filter(|name| !name.is_empty()),
        term: reader.u64()?,
        last: reader.u64()?,
        durable: reader.u64()?,
        commit: reader.u64()?,
        applied: reader.u64()?,
        log_bytes: reader.u64()?,
        keys: reader.u64()?,
        memory_bytes: reader.u64()?,
        memory_limit_bytes: reader.u64()?,
        state_hash: reader.u64()?,
        log_time_ms: reader.u64()?,
        clock_offset_ms: reader.i64()?,
        members: members(reader.bytes()?)?,
        warnings: strings(&mut reader)?,
    })
}

pub(super) fn put_version(output: &mut BytesMut, version: &Version) {
    output.put_slice(&[VERSION, version.format.0]);
    version.program.encode(output);
}

pub(super) fn version(payload: Bytes) -> Result<Version, Malformed> {
    let mut reader = versioned(payload)?;
    Ok(Version { format: Format(reader.u8()?), program: Program::decode(&mut reader)? })
}

fn strings(reader: &mut Reader) -> Result<Vec<String>, Malformed> {
    let count = reader.count(MIN_RECORD_BYTES)?;
    (0..count).map(|_| reader.string()).collect()
}
