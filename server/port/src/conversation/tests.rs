//! Fuzzes both directions of a conversation. `make fuzz` runs it for longer.

use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use forebay_origin::Upstream;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::{Conversation, Stop};
use crate::clock::ServerClock;
use crate::cluster::facts::Knowledge;
use crate::session::Session;
use crate::{PortConfig, Shared, message};

/// The pieces of a message's body: names, counts, lengths, and parts of SQL.
const PIECES: &[&[u8]] = &[
    b"\0",
    b"\0",
    b"\0\0",
    b"\0\x01",
    b"\0\0\0\0",
    b"\0\0\0\x04",
    b"\0\0\0\x17",
    b"\xff\xff\xff\xff",
    b"\x7f\xff",
    b"S",
    b"P",
    b"I",
    b"T",
    b"name\0",
    b"SELECT a FROM t WHERE b = ",
    b"SELECT a FROM t WHERE b IN (1, ",
    b"$1",
    b"$70000",
    b"$0",
    b"1",
    b"1e",
    b"-",
    b"'",
    b"E'\\",
    b"U&",
    b"$a$",
    b"\"",
    b"/*",
    b"--",
    b"(",
    b")",
    b",",
    b";",
    b"::",
    b" ",
    b"\xc3\xa9",
    b"\xc3",
    b"SET ",
    b"LOCAL ",
    b"BEGIN",
    b"COMMIT",
    b"DEALLOCATE ",
    b"set_config",
    b"SELECT ",
];

/// The most messages of one case.
const MESSAGES: usize = 40;

fn config() -> ProptestConfig {
    let messages = std::env::var("FOREBAY_FUZZ_FRAMES").map_or(40_000, |text| text.parse().expect("a number"));
    ProptestConfig { cases: messages / (MESSAGES as u32 / 2), rng_seed: RngSeed::Fixed(88), ..Default::default() }
}

fn conversation() -> Conversation {
    let upstream = Upstream::parse("postgres://localhost/shop").expect("a valid URL");
    let links = Box::new(|| unreachable!("a conversation has no I/O"));
    let shared = Shared::new(PortConfig {
        upstream,
        links,
        tls: None,
        threads: 1,
        max_clients: 1,
        is_sidecar: false,
        local_memory: 0,
        counters: Arc::default(),
    });
    let (identity, hazards, switches) = Default::default();
    let clock = ServerClock::new(0, [Instant::now(); 2]);
    shared.facts.assume(Knowledge {
        identity,
        read_after: std::time::Instant::now(),
        epoch: 1,
        hazards,
        hazards_serial: 1,
        clock,
        switches,
    });
    let parameters = [b"standard_conforming_strings\0on\0".to_vec(), b"client_encoding\0UTF8\0".to_vec()];
    Conversation::new(Arc::new(shared), Session::new([0; 32], 1), b"app", true, &parameters)
}

fn body() -> impl Strategy<Value = Vec<u8>> {
    let piece = prop_oneof![20 => select(PIECES).prop_map(<[u8]>::to_vec), 1 => vec(any::<u8>(), 0..4)];
    vec(piece, 0..8).prop_map(|pieces| pieces.concat())
}

fn framed(messages: &[(u8, &[&[u8]])]) -> Vec<u8> {
    let mut out = BytesMut::new();
    for (tag, parts) in messages {
        message::put(&mut out, *tag, parts);
    }
    out.to_vec()
}

/// Bytes, and true if the client sends them.
fn traffic() -> impl Strategy<Value = (Vec<u8>, bool)> {
    let any_of = |tags: &'static [u8]| (select(tags), body()).prop_map(|(tag, body)| framed(&[(tag, &[&body])]));
    let read = (body(), body()).prop_map(|(sql, bound)| {
        let parse: &[&[u8]] = &[b"\0SELECT a FROM t WHERE b = ", &sql, b"\0\0\0"];
        framed(&[(b'P', parse), (b'B', &[b"\0\0", &bound]), (b'E', &[&[0; 5]]), (b'S', &[])])
    });
    prop_oneof![
        30 => any_of(b"QPBDECSHFdcfX?").prop_map(|bytes| (bytes, true)),
        20 => body().prop_map(|sql| (framed(&[(b'Q', &[&sql, b"\0"])]), true)),
        20 => read.prop_map(|bytes| (bytes, true)),
        30 => any_of(b"123ACDEGHINSTVZcdnst?").prop_map(|bytes| (bytes, false)),
        20 => Just((framed(&[(b'E', &[b"\0"]), (b'Z', &[b"I"])]), false)),
        1 => (vec(any::<u8>(), 1..9), any::<bool>()),
    ]
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn fuzzed_messages_are_passed_on_unchanged(traffic in vec(traffic(), 1..MESSAGES), chunk in 1..200_usize) {
        let mut conversation = conversation();
        // For each direction: all bytes so far, those that wait, and those that were passed on.
        let mut directions: [[BytesMut; 3]; 2] = Default::default();
        for (bytes, is_request) in &traffic {
            let [sent, input, output] = &mut directions[usize::from(*is_request)];
            for chunk in bytes.chunks(chunk) {
                sent.extend_from_slice(chunk);
                input.extend_from_slice(chunk);
                let taken = if *is_request {
                    decline_all(&mut conversation, input, output)
                } else {
                    conversation.take_replies(input, output).map(drop)
                };
                if taken.is_err() {
                    return Ok(());
                }
                prop_assert_eq!(&[&output[..], &input[..]].concat(), &sent[..]);
            }
        }
    }
}

fn decline_all(
    conversation: &mut Conversation,
    input: &mut BytesMut,
    output: &mut BytesMut,
) -> Result<(), message::InvalidLength> {
    while let Some(stop) = conversation.take_requests(input, [&mut BytesMut::new(), output], true)? {
        let Stop::Read(read) = stop else { unreachable!("only a session with a probe defers its transactions") };
        for oid in [0, 16, 17, 20, 23, 25, 701, 1082, 1184, 1700, 2950, 1007] {
            read.binding(input).and_then(|binding| binding.write_values(&vec![oid; binding.count], &mut Vec::new()));
        }
        conversation.decline(read, None);
    }
    Ok(())
}
