//! Lua's libraries, in the sandbox of a node. They have unsafe code, which the sanitizer watches.
//!
//! One target passes the parts of its input to `libraries.lua`, which checks round trips. The other
//! runs its input as a script, which also reaches callbacks, metatables and the conversion of replies.

use std::cell::RefCell;

use raftcache::isolated_interpreter;
use raftcache::request::{Call, Value};

use crate::input::split;

/// A tick stands for about 20 µs of work without the sanitizer.
const MAX_TICKS: usize = 1000;

type Interpreter = Box<dyn FnMut(&Call) -> Result<Value, String>>;

thread_local! {
    /// Making a sandbox takes much longer than a call of a library.
    static INTERPRETER: RefCell<Interpreter> = RefCell::new(Box::new(isolated_interpreter(MAX_TICKS)));
}

/// Inserts `prelude.lua` at the start of a script, or after its shebang.
fn with_prelude(source: &[u8]) -> Vec<u8> {
    let first_line = source.split_inclusive(|&byte| byte == b'\n').next().unwrap_or_default();
    let shebang_bytes = if source.starts_with(b"#!") { first_line.len() } else { 0 };
    let (shebang, body) = source.split_at(shebang_bytes);
    [shebang, include_bytes!("prelude.lua"), body].concat()
}

fn eval(source: &[u8], args: &[&[u8]]) -> Call {
    let source = with_prelude(source);
    let mut command: Vec<&[u8]> = vec![b"EVAL", &source, b"0"];
    command.extend_from_slice(args);
    Call::parse(0, &command[..]).expect("EVAL takes any arguments")
}

fn call_library(input: &[u8]) -> Result<Value, String> {
    let call = eval(include_bytes!("libraries.lua"), &split(input));
    INTERPRETER.with_borrow_mut(|run| run(&call))
}

pub fn check_libraries(input: &[u8]) {
    if let Ok(violation) = call_library(input) {
        assert_eq!(violation, Value::Null);
    }
}

/// Each script gets a new sandbox, so that a finding doesn't depend on the garbage of earlier ones.
pub fn check_script(input: &[u8]) {
    let mut run = isolated_interpreter(MAX_TICKS);
    if let Ok(reply) = run(&eval(input, &[b"argument"])) {
        reply.unpacked().expect("the reply of a script can be decoded");
    }
}

pub fn library_seeds() -> Vec<Vec<u8>> {
    let seeds: &[&[u8]] = &[
        br#"cjson~~~{"a":[1,-2.5e3,true,false,null,{}],"b":"\u00e4\ud83d\ude00\n"}"#,
        b"cjson~~~[0x10,+1,inf,nan]",
        b"cmsgpack~~~\x82\xa1a\x93\x01\xc3\xc0\xd0\x80\xcb\x3f\xf8\0\0\0\0\0\0~~~1~~~0",
        b"cmsgpack~~~\xdc\0\x02\xd9\x01a\xde\0\x01\x01\xce\0\0\0\x09\xff~~~2~~~3",
        b"struct~~~>!4bHi3xsBc0<f~~~abcdefghijklmnop\0\x02qrstuvwxyz~~~1",
        b"struct~~~<I8dc2lT~~~abcdefghijklmnopqrstuvwxyzabcdefghijklmnop~~~2",
        b"bit~~~-123456789~~~7",
        b"pattern~~~key = (a(b)) 12 12~~~^(%a+)%s*=.-%b()() ([%d_-]+) %3$~~~%2%1~~~1",
        b"pattern~~~one two~~~%f[%w][^a-c ]?~~~%0%%~~~-3",
        b"string~~~%5.2f %q %x %-3s~~~2~~~3",
    ];
    for seed in seeds {
        call_library(seed).expect("the limits leave room for a seed");
    }
    seeds.iter().map(|seed| seed.to_vec()).collect()
}

pub fn script_seeds() -> Vec<Vec<u8>> {
    let scripts = [
        "local t = {3, 1, 2, 5, 4} table.sort(t, function(a, b) t[6] = a return a < b end) return t",
        "local t = {'a', 2} table.insert(t, 1, 3) table.remove(t, 2) return table.concat(t, ',', 1, 2)",
        "table.foreachi({1, 2}, function() collectgarbage() end) return {unpack({1, 2}, -1, 99)}",
        "return ('ab'):rep(9):gsub('(a)()', function(a) collectgarbage() return a:gsub('.', {a = 1}) end)",
        "for a, b in ('a=1,b=2'):gmatch('(%a)=(%d)') do collectgarbage('step') end",
        "local t = {1.5, {a = true}, [9] = -1} t.t = t return cmsgpack.unpack(cmsgpack.pack(t, 'a'))",
        "return cmsgpack.pack(setmetatable({1, nil, 3}, {__index = function(t, k) error(t) end}))",
        "cjson.encode_sparse_array(true, 2, 3) return cjson.encode({[9] = cjson.null, {0.1, 'a'}})",
        "cjson.decode_max_depth(99) return cjson.decode(('['):rep(20) .. (']'):rep(20))",
        "return {struct.unpack('>i2s', struct.pack('>i2s', 2^9, 'a')), bit.tohex(bit.bor(1, 2), -4)}",
        "return coroutine.wrap(function(...) coroutine.yield(pcall(string.rep, ...)) end)('a', 99)",
        "redis.setresp(3) return {map = {a = {double = 1.5}, b = {set = {c = true}}, d = {ok = 'a'}}}",
        "#!lua flags=no-writes\nreturn {redis.call('echo', ARGV[1], 1.5), redis.pcall({}), redis.sha1hex('')}",
        "return {xpcall(function() error({err = tostring(next(_G))}) end, type), math.random(1, 9)}",
    ];
    scripts.iter().map(|script| script.as_bytes().to_vec()).collect()
}
