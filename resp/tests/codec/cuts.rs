//! Cutting a stream changes nothing: the frames, the error and its position stay the same.

use bytes::BytesMut;
use proptest::prelude::*;
use quorlock_resp::{DecodeLimits, Decoder};

use crate::harness::{WAYS, frame_len, read};

/// Valid and invalid pieces of RESP, which the test joins at random.
const PIECES: &[&[u8]] = &[
    b"+OK\r\n",
    b"+",
    b"K\r\n",
    b"-ERR x\r\n",
    b":1\r\n",
    b":-1234567890123\r\n",
    b":",
    b"12",
    b"\r",
    b"\n",
    b"\r\n",
    b"$3\r\nabc\r\n",
    b"$",
    b"$-1\r\n",
    b"*-1\r\n",
    b"$10\r\n",
    b"0123456789",
    b"*0\r\n",
    b"*1\r\n",
    b"*2\r\n",
    b"*3\r\n",
    b"%1\r\n",
    b"~2\r\n",
    b">1\r\n",
    b"|1\r\n",
    b"|0\r\n",
    b"_\r\n",
    b"#t\r\n",
    b",1.5\r\n",
    b",inf\r\n",
    b"(123\r\n",
    b"!3\r\nERR\r\n",
    b"=5\r\ntxt:a\r\n",
    b"x",
    b"-",
    b"?",
    b"9999999999999999999",
];

/// A stream of such pieces.
fn stream() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(PIECES), 0..24).prop_map(|pieces| pieces.concat())
}

fn limits() -> impl Strategy<Value = DecodeLimits> {
    prop_oneof![
        Just(DecodeLimits::DEFAULT),
        (
            0..6_usize,
            0..12_usize,
            0..12_usize,
            0..8_usize,
            0..64_usize
        )
            .prop_map(|(depth, elements, bulk, line, frame)| DecodeLimits {
                depth,
                elements,
                bulk,
                line,
                frame
            }),
    ]
}

/// Cuts the stream into pieces of these lengths in turn.
fn cut<'a>(mut stream: &'a [u8], lengths: &[usize]) -> Vec<&'a [u8]> {
    let mut pieces = Vec::new();
    for &length in lengths.iter().cycle() {
        if stream.is_empty() {
            break;
        }
        let (piece, rest) = stream.split_at(length.min(stream.len()));
        pieces.push(piece);
        stream = rest;
    }
    pieces
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4000, failure_persistence: None, ..Default::default() })]

    #[test]
    fn any_cut_gives_the_same(
        stream in stream(),
        limits in limits(),
        lengths in prop::collection::vec(1..10_usize, 1..8),
    ) {
        for way in WAYS {
            let whole = read(way, limits, [stream.as_slice()]);
            let cut = read(way, limits, cut(&stream, &lengths));
            prop_assert_eq!(cut, whole, "{:?}", way);
        }
    }

    #[test]
    fn all_ways_of_reading_agree(stream in stream(), limits in limits()) {
        let [borrowed, owned] = WAYS.map(|way| read(way, limits, [stream.as_slice()]));
        prop_assert_eq!(borrowed, owned);
    }

    #[test]
    fn work_is_twice_the_bytes_at_most(
        stream in stream(),
        lengths in prop::collection::vec(1..10_usize, 1..8),
    ) {
        let mut decoder = quorlock_resp::Decoder::default();
        let (mut start, mut end) = (0, 0);
        for piece in cut(&stream, &lengths) {
            end += piece.len();
            while let Ok(Some(len)) = frame_len(&mut decoder, &stream[start..end]) {
                start += len;
            }
        }
        prop_assert!(decoder.examined() <= 2 * stream.len() as u64);
    }
}

/// A caller that forgets [`Decoder::reset`] on a new connection gets wrong replies or errors, but no panic.
#[test]
fn other_bytes_than_before_do_no_harm() {
    let streams = [
        "*2\r\n+a long line\r\n$3\r\nabc\r\n",
        "%1\r\n,1.25\r\n(123456789\r\n",
        "|1\r\n=5\r\ntxt:a\r\n:-12345\r\n#t\r\n",
        "+OK\r\n",
    ];
    for (first, second) in streams
        .iter()
        .flat_map(|one| streams.map(|other| (one, other)))
    {
        for (cut, end) in
            (0..first.len()).flat_map(|cut| (0..=second.len()).map(move |end| (cut, end)))
        {
            let mut decoder = Decoder::default();
            assert!(decoder.decode(&first.as_bytes()[..cut]).unwrap().is_none());
            let mut input = BytesMut::from(&second[..end]);
            while let Ok(Some(frame)) = decoder.decode_frame(&mut input) {
                assert_ne!(frame.bytes(), []);
            }
        }
    }
}
