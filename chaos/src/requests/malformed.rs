//! A corpus of malformed requests: invalid lengths, header encodings, headers and strings, and
//! other protocols.

use quorumlog_drills::rng::Rng;
use quorumlog_drills::wire::{HeaderKind, Message, SendOptions};

use super::frame_bytes;

/// One malformed input with its description.
pub struct Malformed {
    /// The defect of the input.
    pub what: String,
    /// The bytes to send.
    pub bytes: Vec<u8>,
    /// Whether no further bytes can make the input valid. The server must then close the connection
    /// without waiting.
    pub hopeless: bool,
}

type Case = (String, Vec<u8>);

/// Returns all cases in a fixed order. `rng` generates the random cases.
pub fn all(rng: &mut Rng) -> Vec<Malformed> {
    let hopeless = [lengths(), header_kinds(), foreign()].concat();
    let others = [tls_hello(), headers(), fields(), every_cut(), noise(rng)].concat();
    let with = |hopeless| {
        move |(what, bytes)| Malformed {
            what,
            bytes,
            hopeless,
        }
    };
    let all = hopeless.into_iter().map(with(true));
    all.chain(others.into_iter().map(with(false))).collect()
}

fn lengths() -> Vec<Case> {
    // The length field excludes its own four bytes, but the 16 MiB limit includes them.
    let most = 1 << 24;
    let lengths = [
        0,
        1,
        2,
        3,
        most - 3,
        most,
        most + 1,
        0x7fff_ffff,
        0x8000_0000,
        u32::MAX,
    ];
    let mut cases: Vec<Case> = lengths
        .iter()
        .map(|length| {
            (
                format!("length {length:#x}"),
                [&length.to_be_bytes()[..], &[0; 32]].concat(),
            )
        })
        .collect();
    for (length, header) in [(4_u32, 1_u32), (8, 5), (100, 97), (100, 0x00ff_ffff)] {
        let mut bytes = [length.to_be_bytes(), header.to_be_bytes()].concat();
        bytes.resize(4 + length as usize, b'{');
        cases.push((format!("header of {header} in a frame of {length}"), bytes));
    }
    cases
}

const VALID: &[u8] =
    br#"{"code":105,"extFields":{"topic":"t"},"flag":0,"language":"JAVA","opaque":1,"version":477}"#;

fn header_kinds() -> Vec<Case> {
    let case = |kind| (format!("header kind {kind}"), frame_bytes(kind, VALID, b""));
    (2..=255).map(case).collect()
}

/// Returns the first bytes of another protocol.
fn foreign() -> Vec<Case> {
    let http = b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec();
    vec![("HTTP".to_owned(), http)]
}

/// Returns an invalid start of a TLS handshake, to which a server may respond with an alert.
fn tls_hello() -> Vec<Case> {
    let hello = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &[7; 512]].concat();
    vec![("a TLS hello".to_owned(), hello)]
}

fn headers() -> Vec<Case> {
    let deep = [b"{\"code\":105,\"x\":".to_vec(), vec![b'['; 200_000]].concat();
    let json = [
        &b""[..],
        b"{",
        b"null",
        b"[]",
        b"\"code\"",
        b"{}",
        b"{\"code\":}",
        b"{\"code\":{}}",
        b"{\"code\":1e400,\"opaque\":1}",
        b"{\"code\":105,\"opaque\":[],\"flag\":0}",
        b"{\"code\":105,\"extFields\":7,\"opaque\":1}",
        b"\xff\xfe\xfd",
        b"{\"code\":105,\"remark\":\"\xff\xff\",\"opaque\":1}",
        b"{\"code\":105,\"extFields\":{\"topic\":\"\xc0\x80\"},\"opaque\":1}",
        &deep,
    ];
    let shown = |header: &[u8]| header[..header.len().min(100)].escape_ascii().to_string();
    let mut cases: Vec<Case> = json
        .iter()
        .map(|header| {
            (
                format!("JSON header {}", shown(header)),
                frame_bytes(0, header, b""),
            )
        })
        .collect();
    for header in [VALID, &BINARY_FIXED[..10]] {
        let what = format!("binary header {}", shown(header));
        cases.push((what, frame_bytes(1, header, b"")));
    }
    let mut announced = [((1 << 24) - 4_u32).to_be_bytes(), 100_u32.to_be_bytes()].concat();
    announced.resize(200, b'x');
    cases.push((
        "the maximum length with a truncated body".to_owned(),
        announced,
    ));
    cases
}

/// The fixed part of a binary header: code 105, version, opaque 1, no flags.
const BINARY_FIXED: [u8; 13] = [0, 105, 0, 1, 221, 0, 0, 0, 1, 0, 0, 0, 0];

/// Returns binary headers with lengths that exceed the header, or are negative when read as signed.
fn fields() -> Vec<Case> {
    let word = |value: u32| value.to_be_bytes();
    let topic = [&[0, 5][..], b"topic"].concat();
    let mut cases = Vec::new();
    let mut add = |what: String, remark: u32, fields: u32, rest: &[u8]| {
        let header = [&BINARY_FIXED[..], &word(remark), &word(fields), rest].concat();
        cases.push((what, frame_bytes(1, &header, b"")));
    };
    for length in [5, 0x00ff_ffff, 0x7fff_ffff, 0x8000_0000, u32::MAX] {
        add(format!("remark of {length:#x}"), length, 0, b"");
        add(format!("fields of {length:#x}"), 0, length, b"abc");
        let field = [&topic[..], &word(length), b"t"].concat();
        let len = field.len() as u32;
        add(format!("field value of {length:#x}"), 0, len, &field);
    }
    for length in [6_u16, 0x7fff, 0x8000, u16::MAX] {
        let field = [&length.to_be_bytes()[..], b"topic"].concat();
        add(format!("field name of {length:#x}"), 0, 7, &field);
    }
    let field = [&topic[..], &word(2), b"\xff\xfe"].concat();
    add("a binary field that is not UTF-8".to_owned(), 0, 13, &field);
    cases
}

/// Returns a valid request, truncated at every possible length.
fn every_cut() -> Vec<Case> {
    let message = Message::new("neighbour", 0, "cut", &b"never stored"[..]);
    let mut cases = Vec::new();
    for kind in [HeaderKind::Json, HeaderKind::Binary] {
        let whole = SendOptions::default().request(&message).encode(kind);
        let cut = |len| {
            (
                format!("a {kind:?} request cut at {len}"),
                whole[..len].to_vec(),
            )
        };
        cases.extend((0..whole.len()).map(cut));
    }
    cases
}

fn noise(rng: &mut Rng) -> Vec<Case> {
    let noise = |number| {
        let mut bytes = vec![0; 1 << 20];
        rng.fill(&mut bytes);
        (format!("1 MiB of noise, {number}"), bytes)
    };
    (0..4).map(noise).collect()
}
