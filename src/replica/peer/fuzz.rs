//! Seeded fuzzing of the handshake and of key changes. It continues for `FUZZ_SECONDS` if that is
//! set, and begins with the seed `FUZZ_SEED`.

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use bytes::BytesMut;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::super::*;
    use crate::raft::{ClusterId, NodeId};
    use crate::replica::group::{KeyRing, NodeKey, Peer, SharedPush, Ticket, Tunnel};
    use crate::request::Request;
    use crate::request::shards::{Change, Map, Order, SLOTS, Shard, Slots};
    use crate::tiers::few_or_all;
    use crate::util::encoding::Wire;
    use crate::util::format::Program;

    fn ring(rng: &mut SmallRng) -> KeyRing {
        let keys = vec![NodeKey(rng.random())];
        KeyRing { cluster: 9, keys, is_demanded: true, ..KeyRing::default() }
    }

    fn hello(rng: &mut SmallRng) -> Hello {
        let sender = Peer {
            node: NodeId(rng.random()),
            cluster: rng.random_bool(0.8).then(|| ClusterId(rng.random_range(0..10))),
            name: "n".repeat(rng.random_range(0..256)),
            client_address: "a:1".to_owned(),
            rebuild: rng.random(),
            member: rng.random(),
            program: Program::current(),
            run: crate::replica::group::Run(rng.random()),
            machine_limit_bytes: rng.random_bool(0.8).then_some(1 << 30),
            read_replica: false,
        };
        let to = rng.random_bool(0.8).then(|| NodeId(rng.random()));
        Hello { class: LinkClass::Urgent, sender, peer_address: "a:2".to_owned(), to }
    }

    fn damaged(rng: &mut SmallRng, bytes: &[u8]) -> Vec<u8> {
        let mut bytes = bytes.to_vec();
        for _ in 0..rng.random_range(1..4) {
            let at = rng.random_range(0..=bytes.len());
            match (rng.random_range(0..8), bytes.get_mut(at)) {
                (0, _) => bytes.truncate(at),
                (1, _) | (_, None) => bytes.insert(at, rng.random()),
                (2, Some(byte)) => *byte = rng.random_range(0..12),
                (_, Some(byte)) => *byte = rng.random(),
            }
        }
        bytes
    }

    /// The checksum is corrected, so that the damage reaches the fields.
    fn plain_messages(rng: &mut SmallRng) {
        let hello = hello(rng);
        let welcomes = [Welcome::Accepted(hello.sender.clone()), Welcome::Challenge(rng.random())];
        for good in welcomes.iter().map(Welcome::encode).chain([hello.encode()]) {
            let body = damaged(rng, &good[16..]);
            let length = body.len() as u16;
            let crc = crc32fast::hash(&body);
            let fixed = [&good[..10], &length.to_le_bytes(), &crc.to_le_bytes(), &body].concat();

            for bytes in [fixed, damaged(rng, &good)] {
                let _ = Welcome::decode(&mut bytes[..].into());
                if let Ok(Some(hello)) = Hello::decode(&mut bytes[..].into()) {
                    Binding::new(b"", &hello, &[0; 32], &[0; 32]);
                }
            }
        }
    }

    fn proofs_and_steps(rng: &mut SmallRng) {
        let first = hello(rng);
        let ring = ring(rng);
        let [a, b, c] = rng.random::<[[u8; 32]; 3]>();
        let binding = Binding::new(&a, &first, &b, &c);
        let proofs = binding.prove(Side::Dialer, &ring);
        assert!(binding.verify(Side::Dialer, &ring, &proofs));
        assert!(!binding.verify(Side::Acceptor, &ring, &proofs), "a reflected proof");

        for other in [KeyRing { cluster: 8, ..ring.clone() }, self::ring(rng), KeyRing::default()] {
            assert!(!binding.verify(Side::Dialer, &other, &proofs));
        }
        for (hello, b, c) in [(&hello(rng), b, c), (&first, c, c), (&first, b, b)] {
            assert!(!Binding::new(&a, hello, &b, &c).verify(Side::Dialer, &ring, &proofs));
        }

        let join_state = |stage| {
            let [name, client_address, peer_address, list] =
                ["a", "a:1", "a:2", "a:1,b:1"].map(str::to_owned);
            Step::Standing(JoinState { node: 1, name, client_address, peer_address, list, stage })
        };
        for step in [
            Step::Open(Intent::Join, proofs.clone()),
            Step::Proofs(proofs),
            Step::Welcome("welcome".into()),
            Step::Apply("user".to_owned(), true, vec!["share".into(); 4]),
            Step::Answers(vec![("share".into(), a); 4]),
            Step::Chosen(1),
            Step::Password("password".into()),
            Step::Ring(ring.clone()),
            Step::Stored((1, 2)),
            Step::Done,
            Step::Seal,
            Step::Invitation("name".to_owned()),
            Step::Failed("reason".to_owned()),
            join_state(JoinStage::Unwilling),
            join_state(JoinStage::Restored { backup: 7, index: 8, founder: 9 }),
            join_state(JoinStage::Waiting { voters: vec![1, 2, 3], is_forced: true }),
            join_state(JoinStage::Joined { cluster: 9, has_log: true, has_leader: false }),
            Step::Offer(vec![1, 2, 3], ring.clone()),
        ] {
            let ends = || [Side::Dialer, Side::Acceptor].map(|side| Channel::new(binding, side));
            let [mut sender, mut receiver] = ends();
            let sealed = sender.seal(step.encoded());
            assert!(!sealed.windows(32).any(|bytes| bytes == ring.keys[0].0));

            let mut input = BytesMut::new();
            for piece in sealed.chunks(rng.random_range(1..50)) {
                assert!(receiver.open(&mut input) == Ok(None));
                input.extend_from_slice(piece);
            }
            assert!(receiver.open(&mut input) == Ok(Some(step.clone())));

            // An attacker can encrypt whatever it likes.
            let hostile = sender.seal(damaged(rng, &step.encoded()));
            assert!(receiver.open(&mut hostile[..].into()) != Err(PeerError::Checksum));
            assert!(receiver.open(&mut sealed[..].into()).is_err(), "a repeated step");
            assert!(sender.open(&mut sealed[..].into()).is_err(), "a reflected step");

            let changed = damaged(rng, &sealed);
            let is_taken = matches!(ends()[1].open(&mut changed[..].into()), Ok(Some(_)));
            assert_eq!(is_taken, changed.starts_with(&sealed));
        }
    }

    /// Former leaders keep acting, and deliveries are late, repeated or lost.
    fn key_changes(rng: &mut SmallRng) {
        let mut rings = vec![ring(rng); 3];
        // Each node has the term in which it last led, its epoch, and the confirmed stamps.
        let mut leaders = [(0, 0, [None; 3]); 3];
        let mut term = 0;
        let mut epoch: u64 = 0;
        let mut sent = Vec::new();

        for round in 0..420 {
            let is_calm = round >= 400;
            let node = if is_calm { 0 } else { rng.random_range(0..3) };
            if round == 400 || (!is_calm && rng.random_bool(0.05)) {
                term += 1;
                epoch += rng.random_range(0..2);
                leaders[node] = (term, epoch, [None; 3]);
            }

            let (own_term, own_epoch, mut stamps) = leaders[node];
            stamps[node] = Some(rings[node].stamp);
            if let Some(change) = rings[node].next_change(own_term, own_epoch, &stamps) {
                rings[node].change(change, own_term, rng.random());
            }

            sent.push((node, rings[node].clone()));
            let delay = if is_calm { 0 } else { rng.random_range(0..sent.len().min(20)) };
            let (from, ring) = sent[sent.len() - 1 - delay].clone();
            let to = if is_calm { round % 3 } else { rng.random_range(0..3) };
            rings[to].adopt(ring);
            let (_, _, confirmed_stamps) = &mut leaders[from];
            confirmed_stamps[to] = Some(rings[to].stamp);

            let is_shared = |key| rings.iter().all(|ring| ring.keys.contains(key));
            assert!(rings[0].keys.iter().any(is_shared), "a member is locked out");
        }

        assert!(rings.iter().all(|ring| ring.keys.len() == 1 && ring.epoch == epoch), "{rings:?}");
    }

    fn tunnel_frames(rng: &mut SmallRng) {
        let shard = Shard {
            slots: Slots::of(0..SLOTS),
            nodes: vec![Default::default()],
            ..Shard::default()
        };
        let map = Map { shards: vec![shard], moving: Some(Default::default()), ..Map::default() };
        let ticket = Ticket { connection: rng.random(), number: rng.random() };
        let request = Tunnel::Request(ticket, Change::Map(1, map).into(), Default::default());

        for event in
            [request, Tunnel::Push(SharedPush { to: [1, 2].into(), ..SharedPush::default() })]
        {
            let decode = |bytes: &[u8]| decode_tunnel(&mut bytes.into(), 1000);
            let mut good = Vec::new();
            encode_tunnel(&event, 1000, &mut good);
            assert_eq!(decode(&good[..rng.random_range(0..good.len())]), Ok(None));
            assert!(
                decode(&damaged(rng, &good)).ok().flatten().is_none_or(|decoded| decoded == event)
            );
            assert_eq!(decode(&good), Ok(Some(event)));

            let body = damaged(rng, &good[FRAME_HEAD_BYTES..]);
            if let Ok(Tunnel::Request(_, Request::Shards(order), _)) =
                Tunnel::decode_all(body.into())
                && let Order::Change(Change::Map(_, map)) = *order
            {
                assert!(
                    !map.is_valid() || map.excesses().map(|(_, excess)| excess).sum::<isize>() == 0
                );
            }
        }
    }

    #[test]
    fn fuzz_the_handshake_and_key_changes() {
        let number = |name| std::env::var(name).map_or(0, |text| text.parse::<u64>().unwrap());
        let first = number("FUZZ_SEED");
        let seconds = number("FUZZ_SECONDS");
        let until = Instant::now() + Duration::from_secs(seconds);

        for seed in (first..)
            .take_while(|seed| seed - first < few_or_all(100, 1000) || Instant::now() < until)
        {
            let parts = [plain_messages, proofs_and_steps, key_changes, tunnel_frames];
            let run = || parts.map(|part| part(&mut SmallRng::seed_from_u64(seed)));
            assert!(
                std::panic::catch_unwind(run).is_ok(),
                "FUZZ_SEED={seed} cargo test --lib fuzz"
            );
        }
    }
}
