//! Links without certificates are encrypted, whatever a relay between their nodes does.

use raftcache::replica::group::SnapshotMessage;
use tokio_rustls::TlsStream;

use super::*;

/// The way in which a relay changes a handshake.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Change {
    Nothing,
    /// The hello names another format.
    LowersFormat,
    /// The step that announces the seal doesn't arrive.
    DropsSeal,
    /// A plain frame follows the dialler's last step at once.
    InsertsFrame,
    /// The last byte of the first TLS message is changed.
    AltersTls,
}

fn frame_of(message: &PeerMessage) -> Vec<u8> {
    let mut frame = Vec::new();
    encode_frame(&Endpoints::new(CLUSTER, A, B), message, &mut frame);
    frame
}

/// Reads an encrypted step, together with its length.
async fn read_step(stream: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let length = stream.read_u32_le().await?;
    let mut step = length.to_le_bytes().to_vec();
    stream.take(length.into()).read_to_end(&mut step).await?;
    Ok(step)
}

/// Carries a link, and keeps the bytes that the dialler sends after its last step.
async fn relay(
    mut dialler: TcpStream,
    mut acceptor: TcpStream,
    change: Change,
    seen: Rc<RefCell<Vec<u8>>>,
) -> std::io::Result<()> {
    let mut input = BytesMut::new();
    let mut hello = loop {
        match Hello::decode(&mut input).unwrap() {
            Some(hello) => break hello,
            None => assert_ne!(dialler.read_buf(&mut input).await?, 0),
        }
    };
    if change == Change::LowersFormat {
        hello.sender.program.reads = Format::FLOOR;
    }
    acceptor.write_all(&hello.encode()).await?;

    let mut challenge = Welcome::Challenge([0; 32]).encode();
    acceptor.read_exact(&mut challenge).await?;
    dialler.write_all(&challenge).await?;
    let mut response = vec![0; 32];
    dialler.read_exact(&mut response).await?;
    response.extend(read_step(&mut dialler).await?);
    if change == Change::InsertsFrame {
        response.extend(frame_of(&raft_message(A, B, Message::Outdated)));
    }
    acceptor.write_all(&response).await?;

    let proofs = read_step(&mut acceptor).await?;
    dialler.write_all(&proofs).await?;
    let seal = read_step(&mut acceptor).await?;
    if change != Change::DropsSeal {
        dialler.write_all(&seal).await?;
    }

    let (mut from_dialler, mut to_dialler) = dialler.split();
    let (mut from_acceptor, mut to_acceptor) = acceptor.split();
    let there = async {
        while from_dialler.read_buf(&mut input).await? > 0 {
            if change == Change::AltersTls && seen.borrow().is_empty() {
                *input.last_mut().unwrap() ^= 1;
            }
            seen.borrow_mut().extend_from_slice(&input);
            to_acceptor.write_all_buf(&mut input).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = there => ended,
        ended = tokio::io::copy(&mut from_acceptor, &mut to_dialler) => ended.map(drop),
    }
}

/// Starts two nodes with a relay from the first to the second. Also returns what the relay sees.
async fn start_with_relay(change: Change) -> (Node, Node, Rc<RefCell<Vec<u8>>>) {
    let (a, b) = (Node::start(A, CLUSTER).await, Node::start(B, CLUSTER).await);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    a.peers.dispatch(Some(vec![(B, address)]), Vec::new(), Vec::new());

    let seen = Rc::<RefCell<Vec<u8>>>::default();
    let (target, shared) = (b.address.clone(), Rc::clone(&seen));
    spawn_local(async move {
        loop {
            let (dialler, _) = listener.accept().await.unwrap();
            let acceptor = TcpStream::connect(&target).await.unwrap();
            spawn_local(relay(dialler, acceptor, change, Rc::clone(&shared)));
        }
    });
    (a, b, seen)
}

#[test]
fn a_relay_reads_no_frame_of_any_class() {
    run(async {
        let (a, b, seen) = start_with_relay(Change::Nothing).await;
        let chunk = SnapshotMessage::Chunk {
            last: EntryId::new(1, 1),
            offset: 0,
            bytes: vec![7; 1000].into(),
        };
        for (class, message) in [
            (LinkClass::Urgent, raft_message(A, B, Message::TimeoutNow)),
            (LinkClass::Entries, raft_message(A, B, append(1, 1000))),
            (LinkClass::Snapshot, PeerMessage::Snapshot(chunk)),
        ] {
            assert_eq!(LinkClass::of(&message), class);
            let frame = frame_of(&message);
            a.peers.dispatch(None, vec![(B, message.clone())], Vec::new());
            let arrived = b.next_input().await;
            assert!(matches!(arrived, Input::Peer { message: arrived, .. } if arrived == message));

            let seen = seen.take();
            assert!(seen.len() > frame.len(), "the frame has passed the relay");
            assert!(!seen.windows(frame.len()).any(|bytes| bytes == frame), "{class:?}");
        }
    });
}

#[test]
fn no_frame_flows_if_a_relay_changes_the_handshake() {
    run(async {
        for change in
            [Change::LowersFormat, Change::DropsSeal, Change::InsertsFrame, Change::AltersTls]
        {
            let (a, b, seen) = start_with_relay(change).await;
            a.send(B, append(1, 100_000));
            assert!(matches!(a.next_input().await, Input::LinkLost(B)), "{change:?}");
            assert!(b.take_inputs().is_empty() && b.versions.borrow().is_empty(), "{change:?}");
            assert!(seen.borrow().len() < 1000, "{change:?}");
        }
    });
}

#[test]
fn a_probe_stays_plain() {
    run(async {
        let b = Node::start(B, CLUSTER).await;
        let (probe, _) = dial(&b.address, &hello(A, CLUSTER, None), TIMEOUT).await.unwrap();
        assert!(matches!(probe, Stream::Left(_)));
    });
}

/// Otherwise a link without certificates would outlive `cachecli tls require`.
#[test]
fn a_seal_is_no_certificate() {
    run(async {
        let b = Node::start(B, CLUSTER).await;
        let access = access_with(ring(CLUSTER, &[KEY])).await;
        let dialled = dial::dial(&b.address, &hello(A, CLUSTER, Some(B)), &access, TIMEOUT).await;
        let talk = dialled.unwrap().0.talk;
        assert!(matches!(talk.stream, Stream::Right(_)) && !talk.has_tls());
    });
}

/// A dialler closes its link at any byte that comes back, such as the answer to a change of keys.
/// rustls changes them after 2^24 records, and refuses more than 32 changes without data.
#[test]
fn the_acceptor_of_a_link_sends_nothing_while_the_keys_of_tls_change() {
    run(async {
        let b = Node::start(B, CLUSTER).await;
        let (link, _) = dial(&b.address, &hello(A, CLUSTER, Some(B)), TIMEOUT).await.unwrap();
        let Stream::Right(link) = link else { panic!("the link isn't sealed") };
        let TlsStream::Client(mut link) = *link else { panic!("the dialler is the client") };

        for index in 0..40 {
            link.get_mut().1.refresh_traffic_keys().unwrap();
            link.write_all(&frame_of(&raft_message(A, B, append(index, 100)))).await.unwrap();
            link.flush().await.unwrap();
            assert_eq!(b.next_message().await, (A, append(index, 100)));
        }

        let (mut socket, _) = link.into_inner();
        socket.shutdown().await.unwrap();
        assert_eq!(socket.read(&mut [0]).await.unwrap(), 0);
    });
}
