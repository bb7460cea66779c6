//! The sandbox, the limits, and the decoders on any bytes. `redis-tests/cases/scripts.cases`
//! compares results with redis-server.

use std::cell::RefCell;

use proptest::prelude::*;

use super::*;

const MEMORY: usize = 16 << 20;

/// Counts its calls, and stops the script after a number of ticks.
struct CountingHost {
    calls: usize,
    ticks_left: usize,
}

impl LuaHost for CountingHost {
    fn call(&mut self, _: Args<'_>, reply: &mut Reply) -> Result<(), Stop> {
        self.calls += 1;
        reply.ok();
        Ok(())
    }

    fn may_call(&self, _: Args<'_>) -> Option<bool> {
        Some(true)
    }

    fn tick(&mut self) -> Result<(), Stop> {
        self.ticks_left = self.ticks_left.checked_sub(1).ok_or(Stop("ERR stopped".to_owned()))?;
        Ok(())
    }

    fn log(&mut self, _: u8, _: &str) {}
}

thread_local! {
    /// Shared by the scripts of a test, so that one script could affect the next.
    static VM: RefCell<Vm> = RefCell::new(Vm::new().unwrap());
}

/// The reply as text, or the error after a `-`.
fn run_for(host: &mut CountingHost, source: &str, args: &[&[u8]]) -> String {
    let (input, mut reply) =
        (Input { keys: Args::from(&args[..0]), args: Args::from(args), memory: MEMORY, unpack_limit: 0 }, Reply::new());
    let run = |script| VM.with_borrow_mut(|vm| vm.run_script(&script, input, host, &mut reply));
    match Script::compile(source.as_bytes()).and_then(run) {
        Ok(()) => String::from_utf8_lossy(&reply.chunks().collect::<Vec<_>>().concat()).into_owned(),
        Err(error) => format!("-{error}"),
    }
}

fn run(source: &str, args: &[&[u8]]) -> String {
    run_for(&mut CountingHost { calls: 0, ticks_left: usize::MAX }, source, args)
}

fn on_a_stack_for_scripts(test: fn()) {
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(test).unwrap().join().unwrap();
}

#[test]
fn no_script_outlasts_a_stop() {
    for endless in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "while true do xpcall(function() while true do end end, function() while true do end end) end",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "pcall(table.sort, {1, 2}, function() while true do end end)",
        "pcall(string.find, string.rep('a', 5000), string.rep('a*', 20) .. 'b')",
        "local t = {} for i = 1, 15 do t = {t, t, t, t} end pcall(cmsgpack.pack, t)",
        "pcall(load, function() return ' ' end)",
    ] {
        let mut host = CountingHost { calls: 0, ticks_left: 100 };
        let reply = run_for(&mut host, &format!("{endless} redis.pcall('set', 'k', 'v') return 1"), &[]);
        assert!(reply.starts_with("-ERR stopped") && host.calls == 0, "{endless}: {reply}");
        assert_eq!(run("return 1", &[]), ":1\r\n");
    }
}

#[test]
fn every_table_that_a_script_can_reach_is_read_only() {
    let walk = "local seen, count = {}, 0
        local function walk(t)
            if type(t) ~= 'table' or seen[t] then return end
            seen[t], count = true, count + 1
            assert(not pcall(rawset, t, 'x', 1) and not pcall(setmetatable, t, {}))
            walk(getmetatable(t))
            for _, inner in pairs(t) do walk(inner) end
        end
        walk(_G) walk(getmetatable(''))
        local _, failure = coroutine.resume(coroutine.create(function() redis.call() end))
        walk(getmetatable(failure)) walk(getmetatable(cjson.null))
        return count";
    assert_eq!(run(walk, &[]), ":13\r\n");
}

#[test]
fn settings_end_with_their_script() {
    assert_eq!(
        run("cjson.encode_number_precision(2) redis.setresp(3) return cjson.encode(1.234)", &[]),
        "$3\r\n1.2\r\n"
    );
    assert_eq!(run("return {cjson.encode(1.234), false}", &[]), "*2\r\n$5\r\n1.234\r\n$-1\r\n");
}

#[test]
fn bytecode_is_never_loaded() {
    let bytecode = script::Bytecode::compile(b"return 1").unwrap().bytes;
    assert_eq!(run("return loadstring(ARGV[1]) == nil", &[&bytecode]), ":1\r\n");
    assert!(Script::compile(&bytecode).is_err());
    assert_eq!(run("return loadstring('return ARGV[1]')()", &[b"text"]), "$4\r\ntext\r\n");
}

#[test]
fn memory_has_a_limit_and_returns() {
    on_a_stack_for_scripts(|| {
        for greedy in [
            "local s = 'x' while true do s = s .. s end",
            "local t = {} while true do t[#t + 1] = {} end",
            "local t = table.create(5e5) for i = 1, 5e5 do t[i] = redis.call('ping') end",
            "return #cjson.encode(string.rep('\\0', 5e6))",
            "local t = {} t[1], t[2] = t, t return t",
            "local t = {string.rep('x', 1e5)} for i = 1, 40 do t = {t, t} end return cjson.encode(t)",
            "local t = {string.rep('x', 1e5)} for i = 1, 15 do t = {t, t} end return cmsgpack.pack(t)",
            "local s, t = string.rep('x', 1e6), {} for i = 1, 100 do t[i] = s end redis.call('rpush', unpack(t))",
        ] {
            let reply = run(greedy, &[]);
            assert!(reply.starts_with("-ERR not enough memory"), "{greedy}: {reply:.80}");
            assert!(allocated() < MEMORY / 4, "{greedy}: {}", allocated());
        }
    });
}

#[test]
fn arguments_count_towards_the_memory_limit() {
    assert!(run("return 1", &[&vec![0; 2 * MEMORY]]).starts_with("-ERR not enough memory"));
    assert_eq!(run("return {#ARGV[1], collectgarbage()}", &[&vec![0; MEMORY / 2]]), "*2\r\n:8388608\r\n:0\r\n");
}

#[test]
fn long_errors_are_cut() {
    assert_eq!(run("return {err = string.rep('x', 5e6)}", &[]).len(), "-".len() + (1 << 20));
}

#[test]
fn a_function_that_leaks_leaves_room_for_other_scripts() {
    let source = b"#!lua name=leak\nlocal kept = {} \
                   redis.register_function('leak', function() kept[#kept + 1] = string.rep('x', 1e6) .. #kept end)";
    let host = &mut CountingHost { calls: 0, ticks_left: usize::MAX };
    let library = VM.with_borrow_mut(|vm| Library::load(source, vm, host, MEMORY)).unwrap();
    let none: [&[u8]; 0] = [];
    let input = Input { keys: Args::from(&none[..]), args: Args::from(&none[..]), memory: MEMORY, unpack_limit: 0 };
    for _ in 0..80 {
        VM.with_borrow_mut(|vm| vm.run_function(&library, 0, input, host, &mut Reply::new())).unwrap();
        assert_eq!(run("return #string.rep('x', 1e6)", &[]), ":1000000\r\n");
    }
}

#[test]
fn deep_nesting_is_an_error() {
    on_a_stack_for_scripts(|| {
        for deep in [
            "local function f() return 1 + f() end return f()",
            "local function f() assert(pcall(f)) end f()",
            "local function f() string.gsub('a', 'a', f) end f()",
            "return cjson.decode(string.rep('[', 1e6))",
            "cjson.decode_max_depth(1e9) return cjson.decode(string.rep('[', 1e6))",
            "cjson.encode_max_depth(1e9) local t = {} t[1] = t return cjson.encode(t)",
            "return cmsgpack.unpack(string.rep('\\145', 1e6))",
            "return assert(loadstring('return ' .. string.rep('(', 1e6)))",
            "return assert(loadstring('return 1' .. string.rep('+1', 1e6)))",
            "return assert(loadstring('return ' .. string.rep('function() return ', 1e5)))",
        ] {
            assert!(run(deep, &[]).starts_with("-ERR"), "{deep}");
        }
        assert!(run("local t = {} t[1] = t return t", &[]).ends_with("*1\r\n-ERR reached lua stack limit\r\n"));
    });
}

#[test]
fn replies_have_no_line_breaks_of_a_script() {
    for field in ["ok", "err", "big_number"] {
        let reply = run(&format!("return {{{{{field} = 'a\\r\\n+b'}}}}"), &[]);
        assert!(reply.ends_with("a  +b\r\n"), "{reply:?}");
    }
}

/// Text that is made of these pieces, and of any bytes.
fn mostly(pieces: &'static [&'static str]) -> impl Strategy<Value = Vec<u8>> {
    let piece = prop::sample::select(pieces).prop_map(|piece| piece.as_bytes().to_vec());
    prop::collection::vec(prop_oneof![9 => piece, 1 => any::<u8>().prop_map(|byte| vec![byte])], 0..24)
        .prop_map(|pieces| pieces.concat())
}

/// The script returns true if the input is refused with a message, or `check` holds for its
/// `value`.
fn decoding(call: &str, check: &str) -> String {
    format!("local ok, value = pcall({call}) if ok then return {check} end return type(value) == 'string'")
}

const JSON: &[&str] =
    &["[", "]", "{", "}", "\"", ",", ":", "\\", "\\u", "d83d", "de00", "0", "1e", "-", "0x", "null", "\"a\":"];
const FORMAT: &[&str] = &["b", "H", "i", "I", "c", "c0", "s", "d", "f", "x", "!", ">", "0", "3", "32", "99999999999"];

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases * 8, ..ProptestConfig::default() })]

    #[test]
    fn cjson_decodes_or_refuses_any_bytes(json in mostly(JSON)) {
        let check = "cjson.encode_invalid_numbers(true) and cjson.decode(cjson.encode(value)) ~= nil";
        prop_assert_eq!(run(&decoding("cjson.decode, ARGV[1]", check), &[&json]), ":1\r\n");
    }

    #[test]
    fn cmsgpack_decodes_or_refuses_any_bytes(packed in prop::collection::vec(any::<u8>(), 0..24)) {
        let check = "type(cmsgpack.unpack(cmsgpack.pack(value))) == type(value)";
        prop_assert_eq!(run(&decoding("cmsgpack.unpack, ARGV[1]", check), &[&packed]), ":1\r\n");
    }

    #[test]
    fn struct_decodes_or_refuses_any_bytes(format in mostly(FORMAT), data: Vec<u8>, at in prop_oneof![0..9_i64, any::<i64>()]) {
        let script = decoding("struct.unpack, ARGV[1], ARGV[2], ARGV[3]", "value ~= nil");
        prop_assert_eq!(run(&script, &[&format, &data, at.to_string().as_bytes()]), ":1\r\n");
    }

    #[test]
    fn strings_and_integers_survive_each_codec(text: Vec<u8>, integer in (0..44_u32, any::<i64>())) {
        let script = "local s, n = ARGV[1], tonumber(ARGV[2])
            local json, packed = cjson.decode(cjson.encode({s, n})), cmsgpack.unpack(cmsgpack.pack({s, n}))
            local s3, n3 = struct.unpack('>I2c0l', struct.pack('>I2c0l', #s, s, n))
            return json[1] == s and json[2] == n and packed[1] == s and packed[2] == n and s3 == s and n3 == n";
        prop_assert_eq!(run(script, &[&text, (integer.1 >> (20 + integer.0)).to_string().as_bytes()]), ":1\r\n");
    }
}
