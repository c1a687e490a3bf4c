use tokio::net::TcpListener;

use super::*;

#[tokio::test]
async fn lost_connection_forwards_nothing_and_stays_open() {
    let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
    // A socket that doesn't listen refuses connections, and keeps other tests from its port.
    let stopped = TcpSocket::new_v4().unwrap();
    stopped.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let targets = vec![stopped.local_addr().unwrap().to_string(), node.local_addr().unwrap().to_string()];
    let proxy = Proxy::to_any(Ipv4Addr::LOCALHOST.into(), targets, None).await.unwrap();
    let mut connections = Vec::new();
    for _ in 0..2 {
        let mut caller = TcpStream::connect(("127.0.0.1", proxy.port)).await.unwrap();
        let (mut node, _) = node.accept().await.unwrap();
        caller.write_all(b"a").await.unwrap();
        assert_eq!(node.read(&mut [0]).await.unwrap(), 1);
        connections.push((caller, node));
        if connections.len() == 1 {
            proxy.lose_connections();
        }
    }
    for (caller, node) in &mut connections {
        caller.write_all(b"b").await.unwrap();
        node.write_all(b"c").await.unwrap();
    }
    let [(lost, lost_node), (caller, node)] = &mut connections[..] else { unreachable!() };
    assert_eq!((node.read(&mut [0]).await.unwrap(), caller.read(&mut [0]).await.unwrap()), (1, 1));
    drop(std::mem::replace(lost_node, TcpStream::connect(("127.0.0.1", proxy.port)).await.unwrap()));
    let read = tokio::time::timeout(Duration::from_millis(50), lost.read(&mut [0])).await;
    assert!(read.is_err(), "it got {read:?}");
}

#[tokio::test]
async fn new_connection_over_a_cut_link_forwards_nothing_until_the_link_works() {
    let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let links = Arc::new(Links::new(2));
    links.set_pid(1, std::process::id());
    links.set_fault(1, LinkFault { is_cut: true, ..LinkFault::default() });
    let proxy = Proxy::to_node(&node.local_addr().unwrap().to_string(), links.clone(), 0).await.unwrap();
    let mut caller = TcpStream::connect(("127.0.0.1", proxy.port)).await.unwrap();
    let (mut node, _) = node.accept().await.unwrap();
    caller.write_all(b"a").await.unwrap();
    let read = tokio::time::timeout(Duration::from_millis(50), node.read(&mut [0])).await;
    assert!(read.is_err(), "it got {read:?}");
    links.set_fault(1, LinkFault::default());
    assert_eq!(node.read(&mut [0]).await.unwrap(), 1);
}

#[tokio::test]
async fn connections_over_a_cut_link_do_not_pile_up() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let links = Arc::new(Links::new(2));
    let proxy = Proxy::to_node(&listener.local_addr().unwrap().to_string(), links.clone(), 0).await.unwrap();
    let mut caller = TcpStream::connect(("127.0.0.1", proxy.port)).await.unwrap();
    let (mut node, _) = listener.accept().await.unwrap();
    caller.write_all(b"a").await.unwrap();
    assert_eq!(node.read(&mut [0]).await.unwrap(), 1);
    links.set_fault(0, LinkFault { is_cut: true, ..LinkFault::default() });
    caller.write_all(b"b").await.unwrap();
    drop(caller);
    assert_eq!(node.read(&mut [0]).await.unwrap(), 0, "the caller has given up");
    tokio::time::pause();
    let mut later = TcpStream::connect(("127.0.0.1", proxy.port)).await.unwrap();
    assert_eq!(later.read(&mut [0]).await.unwrap(), 0, "a new connection times out");
}

#[tokio::test(start_paused = true)]
async fn connections_share_a_thin_line_evenly() {
    let (shared, began) = (Shared::default(), Instant::now());
    shared.set_bandwidth(Some(100_000));
    let tenths_to_send = async |bytes: usize| {
        let (is_searched, caller) = Default::default();
        let connection = Connection { number: 0, ports: [0; 2], opened: began, is_searched, caller };
        let (data, to) = (vec![0; bytes], tokio::io::sink());
        copy(&data[..], to, u64::MAX, &connection, &shared, &shared.to_nodes, &shared.bytes_forwarded).await;
        (began.elapsed().as_millis() + 50) / 100
    };
    assert_eq!(tokio::join!(tenths_to_send(300_000), tenths_to_send(100_000), tenths_to_send(10)), (40, 20, 0));
}

#[tokio::test(start_paused = true)]
async fn connection_that_is_not_scheduled_does_not_block_the_line() {
    let shared = Shared::default();
    shared.set_bandwidth(Some(1_000));
    let mut starved = Box::pin(shared.to_nodes.transmit(1_000));
    assert!(futures::poll!(&mut starved).is_pending());
    timeout(Duration::from_secs(2), shared.to_nodes.transmit(1_000)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn end_of_a_connection_is_delayed_like_its_bytes() {
    let shared = Shared::default();
    shared.delay_us.store(400_000, Ordering::Release);
    // The sender's end travels one way. Bytes for a receiver that has ended travel there, and the refusal travels back.
    for (data, tenths) in [("", 4), ("a", 8)] {
        let (is_searched, caller) = Default::default();
        let connection = Connection { number: 0, ports: [0; 2], opened: Instant::now(), is_searched, caller };
        let (to, receiver) = tokio::io::duplex(1);
        drop(receiver);
        copy(data.as_bytes(), to, u64::MAX, &connection, &shared, &shared.to_nodes, &shared.bytes_forwarded).await;
        assert_eq!(connection.opened.elapsed().as_millis() / 100, tenths);
    }
}

#[tokio::test(start_paused = true)]
async fn new_connection_costs_a_round_trip() {
    let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::start(&node.local_addr().unwrap().to_string()).await.unwrap();
    proxy.set_round_trip(Duration::from_millis(800));
    let began = Instant::now();
    let mut caller = TcpStream::connect(("127.0.0.1", proxy.port)).await.unwrap();
    caller.write_all(b"a").await.unwrap();
    node.accept().await.unwrap().0.read_exact(&mut [0]).await.unwrap();
    assert_eq!(began.elapsed().as_millis() / 100, 12);
}

#[tokio::test]
async fn delayed_bytes_arrive_later_and_in_order() {
    let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::start(&node.local_addr().unwrap().to_string()).await.unwrap();
    let mut caller = TcpStream::connect(("127.0.0.1", proxy.port)).await.unwrap();
    let (mut node, _) = node.accept().await.unwrap();
    for delay in [Duration::ZERO, Duration::from_millis(50)] {
        proxy.set_delay(delay);
        let began = Instant::now();
        for byte in 0..100 {
            caller.write_all(&[byte]).await.unwrap();
        }
        let mut answer = [0; 100];
        node.read_exact(&mut answer).await.unwrap();
        assert!(answer.iter().copied().eq(0..100), "{answer:?}");
        node.write_all(&answer).await.unwrap();
        caller.read_exact(&mut answer).await.unwrap();
        assert!(began.elapsed() >= 2 * delay, "{:?}", began.elapsed());
    }
    drop(caller);
    assert_eq!(node.read(&mut [0]).await.unwrap(), 0, "the end is forwarded too");
}
