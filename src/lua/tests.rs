//! Runs scripts on a host that has only the calls, and whose time is a number of ticks.

use std::cell::{Cell, RefCell};

use super::host::{Mode, Oom};
use super::*;
use crate::types::Args;
use crate::types::tests::{Keys, show};

#[derive(Default)]
struct Node {
    keys: RefCell<Keys>,
    ticks_left: Cell<usize>,
    is_full: Cell<bool>,
    memory_limit_bytes: Cell<Option<usize>>,
    /// The names of the internal calls of the last command.
    own_calls: RefCell<Vec<String>>,
}

impl Host for Node {
    fn call(&self, args: Args, mode: Mode) -> Result<Value, Stop> {
        Ok(match Call::new(0, mode.resp3, args) {
            Ok(call) if call.is_write() && !mode.may_write => Value::Error("ERR read-only".into()),
            Ok(call) => self.keys.borrow_mut().call(&call),
            Err(error) => Value::Error(error.to_string()),
        })
    }

    fn own(&self, args: Args) -> Result<Value, Stop> {
        self.own_calls.borrow_mut().push(args.name());
        self.call(args, Mode { resp3: false, may_write: true, oom: Oom::Allow })
    }

    fn may_run(&self, args: Args) -> Result<Value, Stop> {
        Ok(Value::Integer(args.is(0, "get").into()))
    }

    fn is_full(&self) -> bool {
        self.is_full.get()
    }

    fn memory_limit_bytes(&self) -> usize {
        self.memory_limit_bytes.get().unwrap_or(LEAST_MEMORY_BYTES)
    }

    fn clock(&self) -> std::time::Duration {
        std::time::Duration::from_millis(1500)
    }

    fn tick(&self) -> Result<(), Stop> {
        self.ticks_left.set(self.ticks_left.get().checked_sub(1).ok_or(Stop("time".into()))?);
        Ok(())
    }
}

#[derive(Default)]
struct Leader {
    engine: Engine,
    node: Rc<Node>,
    max_ticks: Option<usize>,
}

impl Leader {
    fn reply(&mut self, args: &[impl AsRef<[u8]>]) -> Value {
        let call = Call::parse(0, args).unwrap();
        if !call.is_script() {
            return self.node.keys.borrow_mut().call(&call);
        }
        self.node.ticks_left.set(self.max_ticks.unwrap_or(usize::MAX));
        self.node.own_calls.take();
        let reply = self.engine.run(&call, &(self.node.clone() as _));
        assert_eq!(Rc::strong_count(&self.node), 1, "the engine has kept its host");
        reply.unwrap_or_else(|stop| Value::Error(format!("STOP {}", stop.0)))
    }

    fn run(&mut self, args: &[&str]) -> String {
        show(&self.reply(args))
    }

    /// Runs lines of the form `script => reply` or `COMMAND | argument => reply`. A `¶` is a line
    /// break, and a `…` in a reply is any text.
    #[track_caller]
    fn check(&mut self, lines: &str) {
        for line in lines.lines().map(|line| line.trim().replace('¶', "\n")) {
            let (command, wanted) = line.split_once(" => ").unwrap();
            let reply = match &command.split(" | ").collect::<Vec<_>>()[..] {
                [script] => self.run(&["EVAL", script, "0"]),
                args => self.run(args),
            };
            let fits = |(start, end)| reply.starts_with(start) && reply.ends_with(end);
            assert!(reply == wanted || wanted.split_once('…').is_some_and(fits), "{line}: {reply}");
        }
    }
}

#[test]
fn values_and_errors_are_converted_as_in_redis() {
    let mut leader = Leader::default();
    leader.check(
        r"EVAL | return {KEYS, ARGV} | 1 | k | a | b => [[k] [a b]]
        EVAL | return 1 | 1 => ERR Number of keys can't be greater than number of args
        return {-1.9, true, false, {ok='a\r\nb'}, {double=.5}, nil, 7} => [-1 1 nil a  b 0.5]
        return {{map={a=1}}, {set={b=1}}, {big_number='12'}} => [[a 1] [b] 12]
        local t = {} t[1] = t return t => STOP ERR reached lua stack limit: the reply has more…
        return redis.call('zadd', 'z', 7314925614284801, 0.1) => 1
        return server.call('zrange', 'z', 0, -1, 'withscores') => [0.1 7314925614284801]
        redis.setresp(3) return redis.call('zscore', 'z', 0.1).double => 7314925614284801
        return redis.call('hget', 'h', 'f') == false => 1
        redis.call('hset', 'h', 'f', 'v') error('x') => ERR user_script:1: x script: …
        redis.setresp(3) return redis.call('hgetall', 'h').map.f => v
        return redis.call('hgetall', 'h')[2] => v
        return redis.call('rpush', 'l', ('x'):rep(7990):byte(1, -1)) => 7990
        ¶return redis.call('llen', 'h') => WRONGTYPE …, on @user_script:2.
        return redis.pcall('llen', 'h').err:sub(1, 9) => WRONGTYPE
        return select(2, pcall(redis.call, {})):sub(-8) => integers
        return {xpcall(redis.call, type)} => [nil table]
        return redis.error_reply('oops') => ERR oops
        return redis.setresp(4) => ERR RESP version must be 2 or 3. script: …, on @user_script:1.
        return {redis.acl_check_cmd('get'), redis.acl_check_cmd('set')} => [1 nil]
        return redis.sha1hex('') => da39a3ee5e6b4b0d3255bfef95601890afd80709
        math.randomseed(7) return {math.random(1000), os.clock() * 2} => [267 3]
        return redis.REDIS_VERSION => 7.4.0
        return + => ERR Error compiling script (new function): user_script:1: …",
    );
}

#[test]
fn a_script_reaches_nothing_outside_and_changes_nothing_for_the_next() {
    let mut leader = Leader::default();
    let absent = "io debug require print dofile loadfile load loadstring getfenv setfenv newproxy";
    for name in absent.split(' ') {
        leader.check(&format!("return {name} => ERR user_script:1: Script attempted to access …"));
    }

    let tables = "_G redis cjson getmetatable('') getmetatable('').__index getmetatable(_G) \
                  getmetatable(_G).__index select(2,pairs(math)) rawget(_G,'table')";
    for table in tables.split(' ') {
        for edit in ["t.call = 1", "rawset(t, 1, 1)", "setmetatable(t, {})", "table.insert(t, 1)"] {
            let reply = leader.run(&["EVAL", &format!("local t = {table} {edit}"), "0"]);
            assert!(reply.contains("modify a readonly table"), "{table}, {edit}: {reply}");
        }
    }

    leader.check(
        "return {next(os), next(os, 'clock') == nil, string.dump == nil} => [clock 1 1]
        return {tostring({}), tostring(type)} => [table: 0x00000001 function: 0x00000002]
        \x1bLua => ERR …bytecode is not allowed",
    );
}

#[test]
fn runaway_scripts_tick_and_cannot_catch_their_stop() {
    let mut leader = Leader { max_ticks: Some(150), ..Leader::default() };
    let slow_to_compile = format!("local a return a{}", " or a".repeat(200_000));
    let scripts = "spin()
        repeat pcall(spin) until false
        pcall(spin) redis.call('sadd', 'late', 1)
        xpcall(spin, spin)
        xpcall(error, spin)
        coroutine.wrap(function() repeat pcall(spin) until false end)()
        repeat coroutine.resume(coroutine.create(spin)) until false
        repeat collectgarbage() until false
        return ('x'):rep(5000):match('.*.*.*.*y')
        local s = ('x'):rep(2^20) repeat s:find(s:sub(2^19) .. 'y', 1, true) until false
        local s = ('7'):rep(2^22) for _ = 1, 100 do local _ = s < s end
        local s = ('7'):rep(2^20) repeat local _ = tonumber(s:lower() .. 1) until false
        local t = {} repeat table.insert(t, 1, math.random()) table.sort(t) until false
        local t = {} for _ = 1, 14 do t = {t, t, t, t, t, t} end return t";
    for script in scripts.lines().chain([&*slow_to_compile]) {
        leader
            .check(&format!("local function spin() repeat until false end {script} => STOP time"));
        leader.check("return redis.call('scard', 'late') => 0");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn memory_and_depth_are_limited_but_garbage_does_not_count() {
    let mut leader = Leader::default();
    let scripts = "local t repeat t = {t, 1, 2, 3, 4, 5, 6, 7} until false
        local t = {} repeat t[#t + 1] = 1 until false
        pcall(function() repeat s = s .. s until false end)
        pcall(string.rep, s, 100)
        pcall(string.rep, s, 21)
        coroutine.resume(coroutine.create(function() s:rep(100) end))
        local t = {} for i = 1, 99 do t[i] = s end redis.pcall(unpack(t))
        local t = {} for i = 1, 99 do t[i] = s end return t";
    for script in scripts.lines() {
        leader.check(&format!("local s = ('x'):rep(2^20) {script} => STOP ERR the …no effect"));
    }

    leader.check("local s = ('x'):rep(2^21) for i = 1, 99 do local _ = s .. i end => nil");
    leader.check("return #('x'):rep(2^24) => 16777216");

    let recurse = || {
        for step in ["again()", "coroutine.wrap(again)()", "string.gsub('x', '.', again)"] {
            let script = format!("local function again() {step} end again()");
            let reply = Leader::default().run(&["EVAL", &script, "0"]);
            assert!(reply.contains("stack overflow"), "{step}: {reply}");
        }
    };
    std::thread::Builder::new().stack_size(8 << 20).spawn(recurse).unwrap().join().unwrap();
}

#[test]
fn the_stored_sources_decide_and_a_cached_one_costs_one_look_up() {
    let mut leader = Leader::default();
    let digest = leader.run(&["SCRIPT", "LOAD", "return 5"]).to_uppercase();
    leader.engine = Engine::default();
    leader.check(&format!("EVALSHA | {digest} | 0 => 5\nEVALSHA_RO | {digest} | 0 => 5"));
    assert_eq!(leader.node.own_calls.take(), ["_findscript"]);
    leader.check(&format!(
        "SCRIPT | SHOW | {digest} => return 5
        SCRIPT | FLUSH => OK
        EVALSHA | {digest} | 0 => NOSCRIPT …
        return 5 => 5
        SCRIPT | EXISTS | {digest} | x => [1 0]"
    ));
}

#[test]
fn the_oldest_sources_of_eval_are_evicted_and_loaded_ones_have_a_limit() {
    let mut leader = Leader::default();
    leader.check("return 0 => 0\nSCRIPT | LOAD | return 0 => …");
    for i in 1..=501 {
        leader.check(&format!("return {i} => {i}"));
    }
    let [a, b, c] = [0, 1, 2].map(|i| sha1_smol::Sha1::from(format!("return {i}")).digest());
    leader.check(&format!("SCRIPT | EXISTS | {a} | {b} | {c} => [1 0 1]"));

    let text = vec![b' '; 1 << 20];
    let put = |i: u8, command: &str| {
        let args = [&b"_putscript"[..], &[i; 40], &text, command.as_bytes()];
        show(&leader.node.own(Args::of(args.into_iter())).unwrap()) == "OK"
    };
    assert_eq!((0..30).filter(|&i| put(i, "load")).count(), 28);
    assert!((30..45).all(|i| put(i, "eval")));
    let exists = leader.reply(&[&b"SCRIPT"[..], b"EXISTS", &[0; 40], &[30; 40], &[31; 40]]);
    assert_eq!(show(&exists), "[1 0 1]");

    leader.check(&format!("return{}1 => ERR …at most 1 MiB", " ".repeat(1 << 20)));
}

#[test]
fn flags_decide_on_writes_and_on_full_memory() {
    let mut leader = Leader::default();
    leader.check(
        "#!lua flags=no-writes¶redis.call('sadd', 's', 1) => ERR read-only …@user_script:2.
        EVAL_RO | redis.call('sadd', 's', 1) | 0 => ERR read-only …
        EVAL_RO | #!lua¶ | 0 => ERR Can not execute a script with write flag …
        #!lua flags=fast¶ => ERR Unexpected flag in script shebang: fast",
    );
    leader.node.is_full.set(true);
    leader.check("return 1 => 1\n#!lua¶ => OOM …\n#!lua flags=no-cluster,allow-oom¶ => nil");
}

#[test]
fn libraries_are_stored_whole_or_not_at_all_and_survive_a_dump() {
    let mut leader = Leader::default();
    let count = "local n = 0 redis.register_function('Up', function() n = n + 1 return n end)";
    let echo = "redis.register_function{function_name = 'echo', description = 'd', \
                flags = {'no-writes'}, callback = function(...) return {...} end}";
    leader.check(&format!(
        "FUNCTION | LOAD | #!lua name=a¶{count} => a
        FCALL | up | 0 => 1
        FUNCTION | LOAD | #!lua name=a¶{count} => ERR Library 'a' already exists
        FCALL | UP | 0 => 2
        FUNCTION | LOAD | #!lua name=ab¶{echo} {count} => ERR Function Up already exists
        FCALL | echo | 0 => ERR Function not found
        FUNCTION | LOAD | #!lua name=ab¶redis.call('ping') => ERR Error registering …'call'
        FUNCTION | LOAD | #!lua name=ab¶{echo} => ab
        FUNCTION | LOAD | REPLACE | #!lua name=a¶{count} => a
        FCALL | up | 0 => 1
        FUNCTION | LIST | LIBRARYNAME | ?B => [[library_name ab …description d flags [no-writes]]]]]"
    ));

    let payload = leader.reply(&["FUNCTION", "DUMP"]).text().unwrap().to_vec();
    leader.check("FUNCTION | DELETE | ab => OK\nFCALL | echo | 0 => ERR Function not found");
    let mut restore =
        |dump: &[u8], policy| show(&leader.reply(&[b"FUNCTION", b"RESTORE" as &[_], dump, policy]));
    assert_eq!(restore(&payload, b"APPEND"), "ERR Library a already exists");
    assert!(restore(&payload[1..], b"FLUSH").contains("checksum"));
    assert_eq!(restore(&payload, b"REPLACE"), "OK");

    leader.engine = Engine::default();
    leader.check(
        "FCALL_RO | echo | 1 | k | v => [[k] [v]]
        FUNCTION | STATS => …[libraries_count 2 functions_count 2]]]
        FUNCTION | FLUSH => OK
        FUNCTION | LIST => []",
    );
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_host_sets_the_limit_on_memory_and_a_table_takes_half_a_million_keys() {
    let keep = |mib| format!("local t = {{}} for i = 1, {mib} do t[i] = ('x'):rep(2^20 + i) end");
    let mut leader = Leader::default();
    leader.check(&format!("{} => STOP …than 64 MiB of memory, and had no effect", keep(70)));
    leader.check("local t = {} for i = 1, 2^19 do t[-i] = true end return 1 => 1");

    leader.node.memory_limit_bytes.set(Some(100 << 20));
    leader.check(&format!("{} => nil", keep(70)));
    leader.check(&format!("{} => STOP …than 100 MiB of memory, and had no effect", keep(101)));
}

#[test]
fn a_state_that_keeps_much_memory_is_replaced() {
    Leader::default().check(
        "FUNCTION | LOAD | #!lua name=a¶local t = {} redis.register_function('keep', \
            function() t[#t + 1] = tostring(#t):rep(13e6) return #t end) => a
        FCALL | keep | 0 => 1
        FCALL | keep | 0 => 2
        FCALL | keep | 0 => 1",
    );
}

#[test]
fn a_verbatim_string_without_its_text_is_ignored() {
    Leader::default().check(
        "return {verbatim_string={format='txt', string='hi'}} => hi
        return {1, 2, verbatim_string={7}} => [1 2]",
    );
}

/// Without these ticks, a script could copy many megabytes between two turns of its node.
#[test]
fn each_command_with_large_arguments_ticks() {
    let mut leader = Leader { max_ticks: Some(100), ..Leader::default() };
    leader.check(
        "return 1 => 1
        local s = ('x'):rep(40000) for _ = 1, 200 do redis.pcall('nosuch', s) end return 1 => 1
        local s = ('x'):rep(40000) for _ = 1, 200 do redis.pcall('nosuch', s, s) end => STOP time",
    );
}
