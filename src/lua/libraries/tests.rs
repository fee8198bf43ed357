//! Compares the libraries with Lua's own functions and with Redis, and tries their limits.

use mlua::{Error, LuaString};

use super::*;

/// Returns an interpreter without a hook, which stops its script after a number of ticks.
fn interpreter(ticks: u64) -> Lua {
    let lua = Lua::new();
    let left = Cell::new(ticks);
    let tick = move || {
        left.set(left.get().checked_sub(1).ok_or_else(|| Error::runtime("stopped"))?);
        Ok(())
    };
    install(&lua, Rc::new(tick), Box::new(|reason| mlua::Error::runtime(reason))).unwrap();
    lua.set_memory_limit(64 << 20).unwrap();
    lua
}

fn random_calls(lua: &Lua, kind: &str, seed: u32) -> Vec<Vec<u8>> {
    lua.globals().set("ARGV", [kind, &seed.to_string(), "500"]).unwrap();
    let lines: Vec<LuaString> = lua.load(include_str!("random_calls.lua")).call(()).unwrap();
    lines.iter().map(|line| line.as_bytes().to_vec()).collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn replacements_behave_like_the_originals() {
    for (kind, seed) in (1..8).map(|seed| ("string", seed)).chain([("table", 1)]) {
        let ours = random_calls(&interpreter(u64::MAX), kind, seed);
        for (ours, original) in ours.iter().zip(&random_calls(&Lua::new(), kind, seed)) {
            let [ours, original] = [ours, original].map(|line| line.escape_ascii().to_string());
            assert_eq!(ours, original, "seed {seed}");
        }
    }
}

/// The digests come from Redis 8.8: `redis-cli --eval random_calls.lua , KIND 2 500 | sha1sum`.
#[test]
fn libraries_answer_valid_and_damaged_input_like_redis() {
    for (kind, digest) in [
        ("cjson", "0c9ecb147d4d28c740b10be9a6cc44e32ab59857"),
        ("cmsgpack", "209af8aa5b245a6d07fad3ceebd8daf625e962a2"),
        ("struct", "af77e15d6fbc4b48bdbe711e70d7a10e6064ac72"),
        ("bit", "9e7fb22eddb6c56366f84418c306f80245677363"),
    ] {
        let mut output = random_calls(&interpreter(u64::MAX), kind, 2).join(&b'\n');
        output.push(b'\n');
        let ours = sha1_smol::Sha1::from(&output).digest().to_string();
        assert_eq!(ours, digest, "{kind}:\n{}", String::from_utf8_lossy(&output));
    }
}

/// Lua's `pcall` pushes its status without reserving a slot. `make memcheck` shows that it has one.
#[test]
fn a_protected_call_returns_results_that_fill_the_stack() {
    for count in 1..100 {
        let script = format!("return select('#', pcall(cmsgpack.unpack, ('a'):rep({count})))");
        let results: usize = interpreter(u64::MAX).load(script).call(()).unwrap();
        assert_eq!(results, 1 + count);
    }
}

#[test]
fn long_calls_can_be_stopped() {
    let tables = "local holes, shared, list = {HOLES}, {}, {}
        for i = 1, 15 do shared = {shared, shared, shared, shared} end
        for i = 1, 5e4 do list[i] = -i end";
    let holes: String = (0..21).map(|power| format!("[2^{power}] = 1,")).collect();
    for call in [
        "('a'):rep(3000):find('.-.-.-.-b')",
        "('a'):rep(40):match(('a?'):rep(40) .. 'b')",
        "('('):rep(1e5):gmatch('%b()')()",
        "('a'):rep(1e5):gsub('', '')",
        "('a'):gsub('a', function() cjson.encode(shared) end)",
        "('a'):rep(1e7)",
        "table.insert({}, -1e6, 1)",
        "table.remove(holes, 1)",
        "table.foreachi(holes, math.randomseed)",
        "table.sort(list)",
        "table.sort(list, rawequal)",
        "table.concat(list)",
        "cjson.encode_sparse_array(false, 0), cjson.encode(holes)",
        "cjson.decode('[' .. ('1,'):rep(1e5))",
        "cmsgpack.pack(shared)",
        "cmsgpack.unpack('\\221' .. ('a'):rep(1e5))",
        "struct.size(('b'):rep(1e6))",
    ] {
        let script = format!("{} return {call}", tables.replace("HOLES", &holes));
        let error = interpreter(100).load(script).exec().expect_err(call);
        assert!(error.to_string().contains("stopped"), "{call}: {error}");
    }
}

/// Lua's `luaH_getnum` subtracts 1 from an index, which overflows for the lowest (CVE-2025-46817).
/// This fails if the C compiler has made an access to the table's array of that.
#[test]
fn the_lowest_index_of_a_table_is_an_ordinary_key() {
    let script = "local lowest, list = -2^31, {'a', 'b', 'c'}
        assert(list[lowest] == nil and rawget(list, lowest) == nil)
        assert(unpack(list, lowest, lowest) == nil)
        list[lowest] = 'x'
        assert(list[lowest] == 'x' and unpack(list, lowest, lowest) == 'x')
        assert(table.concat(list, '', lowest, lowest) == 'x' and table.concat(list) == 'abc')";
    interpreter(u64::MAX).load(script).exec().unwrap();
}

#[test]
fn limits_raise_errors_and_leave_room_on_the_stack() {
    let cases = [
        ("assert(pcall(unpack, {}, 1, 7997)) unpack({}, 1, 7998)", "too many results to unpack"),
        ("unpack({}, -2^31, 2^31 - 1)", "script:1: too many results to unpack"),
        ("string.find('a', ('a?'):rep(3e5))", "script:1: pattern too complex"),
        ("string.find('a', ('()'):rep(33))", "too many captures"),
        ("local function f() ('a'):gsub(('(.?)'):rep(32), f) end f()", "stack overflow"),
        ("cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e5))", "too many nested"),
        ("cjson.encode_max_depth(1e9) local t = {} t.t = t cjson.encode(t)", "nesting (1001)"),
        ("cmsgpack.unpack(('\\145'):rep(1e5))", "too many nested"),
        ("cmsgpack.unpack(('\\144'):rep(1e5))", "too many results"),
        ("struct.unpack(('c'):rep(1e5), ('a'):rep(1e5))", "too many results"),
        ("bit.bor(unpack({}, 1, 7990))", "too many arguments"),
        ("return bit.bor()", "script:1: bad argument #1 to 'bor' (number expected, got no value)"),
        ("table.insert(setmetatable({}, {__readonly = true}), 1)", "readonly table"),
    ];

    let run = move || {
        let lua = interpreter(u64::MAX);
        for (call, expected) in cases {
            let script = format!("return tostring(select(2, pcall(function() {call} end)))");
            let error: String = lua.load(script).set_name("=script").call(()).expect(call);
            assert!(error.contains(expected), "{call}: {error}");
        }
    };
    std::thread::Builder::new().stack_size(5 << 20).spawn(run).unwrap().join().unwrap();
}

#[test]
fn nested_calls_share_the_limit_of_buffers_and_give_them_back() {
    let lua = interpreter(u64::MAX);
    let script = "local large = ('x'):rep(8e6)
        local function f(it) return it == 'a' and large or ('ab'):gsub('.', f) end f()";
    assert!(lua.load(script).exec().unwrap_err().to_string().contains("not enough memory"));
    lua.load("assert(#('x'):rep(8e6) == 8e6 and (''):rep(2^60) == '')").exec().unwrap();
}

#[test]
fn iterators_use_up_no_references() {
    let script = "local all = {} for i = 1, 1e4 do all[i] = ('a'):gmatch('.') end assert(all[1]())";
    interpreter(u64::MAX).load(script).exec().unwrap();
}

#[test]
fn settings_last_until_the_reset() {
    let lua = interpreter(u64::MAX);
    lua.load("cjson.encode_number_precision(1) assert(cjson.encode(1.25) == '1')").exec().unwrap();
    reset(&lua);
    lua.load("assert(cjson.encode(1.25) == '1.25')").exec().unwrap();
}
