//! The API of `raftcache::server::run` in version 0.2, and the paths of the modules around it.

use std::fmt::Debug;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use raftcache::frontend::ClientLimits;
use raftcache::group::Run;
use raftcache::protocol::http::HttpSettings;
use raftcache::protocol::plain_lines::PlainLines;
use raftcache::protocol::{self, Protocol};
use raftcache::raft::ReadMode;
use raftcache::request::{EvictionPolicy, MemoryLimit, Password, SecurityChange};
use raftcache::server::clients::ClientFlags;
use raftcache::server::config::{BootstrapFlag, ReadModeFlag};
use raftcache::server::credentials::{CredentialFlags, Credentials};
use raftcache::server::{self, Flags, ServerConfig, StartError};
use raftcache::tls::{Tls, TlsFlags, TlsMode};
use raftcache::wal::WalError;

structs! {
    Flags {
        id: Option<String>, listen: Vec<String>, listen_cashe: Vec<String>,
        advertise: Option<String>, peer_listen: Vec<String>, peer_advertise: Option<String>,
        join: Vec<String>, rebuild: bool, repair: String, bootstrap: BootstrapFlag,
        data_dir: PathBuf, read_mode: ReadModeFlag, request_timeout_ms: u64,
        max_memory_bytes: Option<u64>, max_memory_policy: EvictionPolicy, clients: ClientFlags,
        segment_bytes: u64, snapshot_log_bytes: u64, tls: TlsFlags, credentials: CredentialFlags,
        monitoring: String, http_host: Vec<String>, log_level: log::LevelFilter,
        log_file: Option<PathBuf>,
    }
    ServerConfig {
        name: String, is_named: bool, run: Run, listen: Vec<String>, listen_cashe: Vec<String>,
        advertise: String, peer_listen: Vec<String>, peer_advertise: String, join: Vec<String>,
        rebuild: bool, repair: bool, bootstrap: bool, tls: Option<Arc<Tls>>,
        credentials: Option<Credentials>, http: HttpSettings, data_dir: PathBuf,
        read_mode: ReadMode, request_timeout: Duration, clients: ClientLimits, memory: MemoryLimit,
        is_memory_default: bool, machine_limit_bytes: u64, segment_bytes: u64,
        snapshot_log_bytes: u64,
    }
    TlsFlags {
        tls_cert: Option<PathBuf>, tls_key: Option<PathBuf>, tls_ca: Option<PathBuf>, tls: TlsMode,
    }
    CredentialFlags { password_file: Option<PathBuf>, user: String }
    Credentials { user: String, password: Password }
    ClientLimits {
        protocol: protocol::Limits, io_threads: usize, connections: usize, pipeline_requests: usize,
        output_pause_bytes: usize, output_limit_bytes: usize, buffers_total_bytes: usize,
        work_per_turn: usize, slow_reader_timeout: Duration, partial_request_timeout: Duration,
        idle_timeout: Duration, keepalive: Duration, plain_lines: PlainLines,
        plain_lines_wait: Duration,
    }
    HttpSettings { is_monitoring_open: bool, hosts: Vec<String> }
}

enums! {
    ReadModeFlag { Lease, ReadIndex }
    BootstrapFlag { Auto, Never }
    StartError {
        Listen { flag: &'static str, address: String, reason: String }, DataDir(PathBuf, io::Error),
        OtherName { dir: PathBuf, theirs: String, ours: String }, Empty(PathBuf),
        Occupied(PathBuf, String), OfAnotherProgram(PathBuf), Unjoined(PathBuf),
        Seed(PathBuf, String), Journal(WalError), System(io::Error),
    }
    TlsMode { Optional, Only }
    ReadMode { Lease, ReadIndex }
}

implements! {
    [Debug] { StartError }
    [Debug + Clone] {
        Flags, ServerConfig, TlsFlags, CredentialFlags, Credentials, ClientLimits, HttpSettings,
    }
    [Debug + Copy + Eq] { ReadModeFlag, BootstrapFlag, TlsMode, ReadMode }
    [Default] { ClientLimits, HttpSettings, ReadMode }
    [clap::Parser] { Flags }
    [std::error::Error] { StartError }
}

functions! {
    Flags::of_process() -> Flags;
    ServerConfig::founds_alone(&ServerConfig) -> bool;
    Credentials::load(&CredentialFlags) -> Result<Option<Credentials>, String>;
    Credentials::new(String, Password) -> Result<Credentials, String>;
    Credentials::to_change(&Credentials) -> SecurityChange;
    ClientLimits::of(&ClientLimits, Protocol) -> protocol::Limits;
    ClientLimits::buffers_per_client_bytes(&ClientLimits) -> usize;
    Flags::unknown_variables(std::vec::IntoIter<String>) -> Vec<String>;
    ServerConfig::try_from(Flags) -> Result<ServerConfig, String>;
    StartError::from(io::Error) -> StartError;
    StartError::from(WalError) -> StartError;
    server::run(ServerConfig) -> Result<(), StartError>;
}

/// Every public module of `fsm`, `group` and `server` keeps its path, even if its code moves.
#[expect(unused_imports, reason = "the check is that these paths resolve")]
mod old_paths {
    use raftcache::fsm::{
        answer_size::answers_fit as _, apply as _, call::Job as _, call::ROW_COST_BYTES as _,
        command::Proposal as _, command::growth_bytes as _, edit as _, estimate::WorkEstimate as _,
        execute::Execution as _, execute::View as _, expiry::ExpiryIndex as _, form::Form as _,
        hash::words as _, hasher::Hasher as _, heap::Heap as _, item::Item as _,
        key_hash::KeyHash as _, limits::Limits as _, memory::MemorySettings as _, operation as _,
        origin::Origin as _, preview::Preview as _, reply::encode as _, sessions::Sessions as _,
        slots::Slots as _, snapshot::Check as _, store::Database as _, store::Store as _,
        store::Totals as _, walk::Walk as _,
    };
    use raftcache::group::{
        agreement::membership_hash as _, clock::Now as _, eviction::Evictions as _,
        usage::Usage as _,
    };
    use raftcache::server::{
        access::Access as _, admission::apply as _, allocator::Allocator as _,
        clients::ClientFlags as _, clients::ClientPorts as _, clock_file::load as _,
        config::Flags as _, consent::ask as _, conversation::Conversation as _, courier::run as _,
        credentials::CredentialFlags as _, dial::Opened as _, discard::discard as _, disk as _,
        evidence_file::EvidenceFile as _, founding::Founder as _, founding::decision::Own as _,
        founding::name::choose as _, founding::questions::survey as _, inbox::Inbox as _,
        incoming::accept as _, invitation::Shared as _, join::MembershipStatus as _,
        journal::Unjoined as _, key_file::KeyFile as _, key_reset::NewNodeKey as _,
        links::Link as _, listen::limit_connections as _, logging::start as _,
        memory::system_bytes as _, modes::restrict as _, old_data::may_remain as _,
        old_members::Survivor as _, os::now as _, own_requests::OwnRequests as _,
        password_reset::ResetPassword as _, peers::Peers as _, rebuild::open as _,
        reception::Opening as _, reports::Reports as _, restore::Restore as _,
        seed::await_old_members as _, start::Started as _, turn_timer::TurnTimer as _,
    };
    use raftcache::server::{
        commands::CommandLine as _, commands::history as _, commands::key_reset as _,
        commands::password_reset as _, commands::restore as _, commands::rewind as _,
        event_loop::disk_reports::Reports as _, event_loop::inbox::Inbox as _,
        event_loop::own_requests::OwnRequests as _, peer_auth::accept::NO_COMMON_KEY as _,
        peer_auth::access::Access as _, peer_auth::enrol::log_in as _,
        peer_auth::handshake::Stream as _, peer_auth::key_file::KeyFile as _,
        peer_auth::key_rotation::run as _,
    };
}
