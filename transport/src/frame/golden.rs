//! Golden bytes for every frame kind and handshake message. If a test here fails, the wire format
//! has changed: raise [`PROTOCOL_VERSION`](super::PROTOCOL_VERSION) rather than just updating the
//! expected bytes.

use bytes::{Bytes, BytesMut};
use quicraft_identity::{ClusterName, NodeId};

use super::*;
use crate::{GroupId, TraceContext};

fn bytes(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.bytes().filter(|byte| *byte != b' ').collect();
    let pairs = digits
        .chunks(2)
        .map(|pair| std::str::from_utf8(pair).unwrap());
    pairs
        .map(|pair| u8::from_str_radix(pair, 16).unwrap())
        .collect()
}

/// Returns one frame of each kind, together with its expected encoding in hexadecimal. The encoding
/// lists the kind, lane, method, length, ID, group, deadline, flags and reserved fields, followed
/// by the trace context and the body.
fn frames() -> Vec<(Frame, &'static str)> {
    let new = |kind, lane, method, id, body: &'static [u8]| {
        Frame::new(kind, lane, method, id, Bytes::from_static(body))
    };
    let group = GroupId::new(0x2122_2324_2526_2728);
    let mut call = new(
        FrameKind::Call,
        Lane::Call,
        0x0102,
        0x1112_1314_1516_1718,
        b"abc",
    );
    call.header.deadline_ms = 0x3132_3334;
    let mut traced = call.clone().for_group(group);
    traced.header.trace = Some(TraceContext::new([0xa1; 16], [0xb2; 8]));
    vec![
        (
            call.for_group(group),
            "01 02 0102 00000003 1112131415161718 2122232425262728 31323334 0000 0000 616263",
        ),
        (
            traced,
            "01 02 0102 00000003 1112131415161718 2122232425262728 31323334 0001 0000 \
             a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1 b2b2b2b2b2b2b2b2 616263",
        ),
        (
            new(FrameKind::Reply, Lane::Append, 0, 9, b"ok"),
            "02 01 0000 00000002 0000000000000009 0000000000000000 00000000 0000 0000 6f6b",
        ),
        (
            new(FrameKind::Refusal, Lane::Control, 5, 9, b"no"),
            "03 00 0005 00000002 0000000000000009 0000000000000000 00000000 0000 0000 6e6f",
        ),
        (
            Frame::bare(FrameKind::Progress, Lane::Snapshot, 0x0004_0000),
            "04 03 0000 00000000 0000000000040000 0000000000000000 00000000 0000 0000",
        ),
        (
            Frame::bare(FrameKind::Taken, Lane::Call, 9),
            "05 02 0000 00000000 0000000000000009 0000000000000000 00000000 0000 0000",
        ),
        (
            Frame::bare(FrameKind::Ping, Lane::Control, 1),
            "06 00 0000 00000000 0000000000000001 0000000000000000 00000000 0000 0000",
        ),
        (
            Frame::bare(FrameKind::Pong, Lane::Control, 1),
            "07 00 0000 00000000 0000000000000001 0000000000000000 00000000 0000 0000",
        ),
        (
            Frame::bare(FrameKind::GoingAway, Lane::Control, 0),
            "08 00 0000 00000000 0000000000000000 0000000000000000 00000000 0000 0000",
        ),
        (
            Frame::bare(FrameKind::Done, Lane::Control, 0),
            "09 00 0000 00000000 0000000000000000 0000000000000000 00000000 0000 0000",
        ),
        (
            Frame::bare(FrameKind::Cancel, Lane::Call, 9),
            "0a 02 0000 00000000 0000000000000009 0000000000000000 00000000 0000 0000",
        ),
        (
            Frame::new(FrameKind::Part, Lane::Append, 8, 9, "ab".into()).for_group(GroupId::new(3)),
            "0b 01 0008 00000002 0000000000000009 0000000000000003 00000000 0000 0000 6162",
        ),
        (
            new(FrameKind::Age, Lane::Control, 0, 9, &[7; 16]),
            "0c 00 0000 00000010 0000000000000009 0000000000000000 00000000 0000 0000 \
             07070707070707070707070707070707",
        ),
    ]
}

/// Protocol rules F1 to F3: each frame kind encodes to its golden bytes and decodes back from them.
#[test]
fn frames_match_their_golden_bytes() {
    for (frame, golden) in frames() {
        let golden = bytes(golden);
        let mut buffer = BytesMut::new();
        frame.header.encode(&mut buffer);
        buffer.extend_from_slice(&frame.body);
        assert_eq!(&buffer[..], &golden[..], "{frame:?}");
        assert_eq!(frame.encoded_bytes(), golden.len(), "{frame:?}");
        let mut assembler = FrameAssembler::new(16);
        assembler.push(golden.into());
        assert_eq!(assembler.next_frame(), Ok(Some(frame)));
    }
}

/// Protocol rules F3, L1: every frame kind and every lane is covered by golden bytes.
#[test]
fn every_kind_and_every_lane_has_golden_bytes() {
    let goldens: Vec<_> = frames().iter().map(|(_, golden)| bytes(golden)).collect();
    let mut known = (0, 0);
    for number in 0..=u8::MAX {
        let mut header = [0; HEADER_BYTES];
        header[0] = number;
        if let Err(error) = FrameHeader::decode(&header) {
            assert_eq!(error, FrameError::UnknownKind(number));
        } else {
            let shown = goldens.iter().any(|golden| golden[0] == number);
            assert!(shown, "kind {number} has no golden bytes");
            known.0 += 1;
        }
        (header[0], header[1]) = (1, number);
        if let Err(error) = FrameHeader::decode(&header) {
            assert_eq!(error, FrameError::UnknownLane(number));
        } else {
            let shown = goldens.iter().any(|golden| golden[1] == number);
            assert!(shown, "lane {number} has no golden bytes");
            known.1 += 1;
        }
    }
    assert_eq!(known, (12, Lane::ALL.len()));
}

/// Protocol rule L1: the lane numbers and the names used in logs and metrics are stable.
#[test]
fn lane_numbers_and_names_are_stable() {
    let lanes = Lane::ALL.map(|lane| (lane.index(), lane.name()));
    let expected = [(0, "control"), (1, "append"), (2, "call"), (3, "snapshot")];
    assert_eq!(lanes, expected);
}

pub(super) fn introduction() -> Introduction {
    Introduction {
        cluster: ClusterName::new("prod.example").unwrap(),
        cluster_uid: 1,
        from: NodeId::new(2).unwrap(),
        boot: 3,
        epoch: 4,
        generation: 5,
        features: 6,
        codec: 7,
        raft_wire: 8,
        frame_bytes_max: 65_545,
        entry_bytes_max: 10,
        release: 11,
        restored: true,
        ancestors: vec![12, 13],
        last_met: Some(LastMet {
            epoch: 14,
            boot: 15,
            forgotten: true,
        }),
        request_bytes_max: 16,
        last_restore: 17,
        ages: None,
    }
}

pub(super) fn ages() -> Ages {
    Ages {
        ancestors: vec![18, 19],
        last_met: 20,
    }
}

const INTRODUCTION: &str = "00000000000000000000000000000001 0000000000000002 \
     00000000000000000000000000000003 0000000000000004 0000000000000005 0000000000000006 \
     07 0008 00010009 0000000a 0c 70726f642e6578616d706c65 000000000000000b \
     01 02 000000000000000c 000000000000000d 02 000000000000000e 000000000000000f 00000010 \
     0000000000000011";

/// Protocol rules H1 to H3: the three handshake messages encode every field in the specified order.
#[test]
fn handshake_messages_match_their_golden_bytes() {
    let hello = Hello {
        version_min: 1,
        version_max: 2,
        to: NodeId::new(11).unwrap(),
        introduction: introduction(),
    };
    let welcome = Welcome {
        version: 2,
        you: NodeId::new(11).unwrap(),
        introduction: introduction(),
    };
    let golden = |head: &str| bytes(&format!("{head} {INTRODUCTION}"));
    let hello_golden = golden("51434654 01 00 009b 0001 0002 000000000000000b");
    assert_eq!(hello.encode().to_vec(), hello_golden);
    assert_eq!(Hello::decode(&hello_golden[8..]), Ok(hello));
    let welcome_golden = golden("51434654 02 00 0099 0002 000000000000000b");
    assert_eq!(welcome.encode().to_vec(), welcome_golden);
    assert_eq!(Welcome::decode(&welcome_golden[8..]), Ok(welcome));
    let confirm_golden = bytes("51434654 03 00 0008 0102030405060708");
    let confirm = Confirm::new(0x0102_0304_0506_0708);
    assert_eq!(confirm.encode().to_vec(), confirm_golden);
    assert_eq!(Confirm::decode(&confirm_golden[8..]), Ok(confirm));
}

/// Protocol rules H1, V10: the ages follow `last_restore`, which is then sent even if it is 0.
#[test]
fn ages_match_their_golden_bytes() {
    let welcome = Welcome {
        version: 10,
        you: NodeId::new(11).unwrap(),
        introduction: Introduction {
            last_restore: 0,
            ages: Some(ages()),
            ..introduction()
        },
    };
    let earlier_fields = INTRODUCTION.strip_suffix("0000000000000011").unwrap();
    let golden = bytes(&format!(
        "51434654 02 00 00a6 000a 000000000000000b {earlier_fields} 0000000000000000 \
         02 00000012 00000013 00000014"
    ));
    assert_eq!(welcome.encode().to_vec(), golden);
    assert_eq!(Welcome::decode(&golden[8..]), Ok(welcome));
}
