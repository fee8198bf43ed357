//! The payloads of MEMBERS, STATUS and VERSION, whose layouts are in the reference.
//!
//! Later versions may append fields, so a reader skips what follows those that it knows. They change
//! the version byte only if a field gets another meaning.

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
