//! Tests detectors with real sockets on the loopback interface.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener},
    sync::atomic::AtomicBool,
};

use holdfast_host::Part;
use holdfast_testing::wait;

use super::{addresses::Addresses, *};
use crate::{Evidence, Report, State, Voters, message::LONGEST_MESSAGE_BYTES};

const WAIT_MAX: Duration = Duration::from_secs(60);

/// A running detector, with a listener that passes connections to it.
struct Running {
    detector: Detector,
    stall_monitor: Arc<StallMonitor>,
    address: SocketAddr,
    closes: Arc<AtomicBool>,
    accepting: JoinHandle<()>,
}

impl Running {
    fn start(me: NodeId, boot: u64, listener: TcpListener, peers: &[(NodeId, String)]) -> Self {
        let stall_monitor = Arc::new(StallMonitor::default());
        let watched = Watched {
            trust: None,
            names: Names::default(),
            cluster_id: 77,
            me,
            boot,
            peers: peers.iter().filter(|peer| peer.0 != me).cloned().collect(),
        };
        let detector = Detector::start(watched, stall_monitor.clone()).unwrap();
        let (address, connection_sender) =
            (listener.local_addr().unwrap(), detector.connection_sender());
        let closes = Arc::new(AtomicBool::new(false));
        let accepting = std::thread::spawn({
            let closes = closes.clone();
            move || {
                for stream in listener.incoming() {
                    if closes.load(Ordering::Acquire) {
                        return;
                    }
                    connection_sender.enter(stream.unwrap(), None);
                }
            }
        });
        Self {
            detector,
            stall_monitor,
            address,
            closes,
            accepting,
        }
    }

    /// Stops the detector with a goodbye to its peers, and closes its port.
    fn stop(self) {
        let (address, closes, accepting) = (self.address, self.closes, self.accepting);
        self.detector.stop();
        close(address, &closes, accepting);
    }

    /// Closes the port and all connections without a goodbye, as the kernel does for a killed process.
    fn kill(self) {
        let (address, closes, accepting) = (self.address, self.closes, self.accepting);
        close(address, &closes, accepting);
        drop(self.detector);
    }

    /// Waits until the detector's suspicions satisfy `is`. Returns the time waited.
    fn until(&self, what: &str, is: impl Fn(&Suspicions) -> bool) -> Duration {
        let (begun, suspicions) = (Instant::now(), self.detector.suspicions());
        while !is(&suspicions.borrow()) {
            let waited = begun.elapsed();
            assert!(waited < WAIT_MAX, "{what}: {:#?}", suspicions.borrow());
            std::thread::sleep(Duration::from_millis(1));
        }
        begun.elapsed()
    }

    /// Waits until the detector's reports, ordered by node id, satisfy `is`.
    fn until_reported(&self, what: &str, is: impl Fn(&[Report]) -> bool) {
        let reporter = self.detector.reporter();
        wait::until_blocking(what, WAIT_MAX, || {
            let reports = reporter.report();
            wait::holds(is(&reports)).map_err(|_| format!("{reports:#?}"))
        });
    }
}

fn close(address: SocketAddr, closes: &AtomicBool, accepting: JoinHandle<()>) {
    closes.store(true, Ordering::Release);
    drop(TcpStream::connect(address));
    accepting.join().unwrap();
}

/// Starts a TCP proxy to `to`. It keeps accepting connections and holds them open even when `to` is dead.
fn proxy(to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut kept = Vec::new();
        for near in listener.incoming() {
            let near = near.unwrap();
            if let Ok(far) = TcpStream::connect(to) {
                for (mut from, mut to) in [
                    (near.try_clone().unwrap(), far.try_clone().unwrap()),
                    (far.try_clone().unwrap(), near.try_clone().unwrap()),
                ] {
                    std::thread::spawn(move || io::copy(&mut from, &mut to));
                }
            }
            kept.push(near);
        }
    });
    address
}

fn evidence(suspicions: &Suspicions, subject: NodeId) -> Option<Evidence> {
    Some(suspicions.suspicion(suspicions.me(), subject)?.evidence)
}

/// Starts one detector for each listener. Node `id` has the boot `10 + id`.
fn start_all(listeners: Vec<TcpListener>, urls: &[(NodeId, String)]) -> Vec<Running> {
    let start = |(listener, id): (_, NodeId)| Running::start(id, 10 + id, listener, urls);
    listeners.into_iter().zip(1..).map(start).collect()
}

fn until_all_hear_all(running: &[Running]) {
    for node in running {
        node.until("all hear all", |seen| (1..=3).all(|id| seen.hears(id)));
    }
}

fn ports(count: u64) -> (Vec<TcpListener>, Vec<(NodeId, String)>) {
    let listeners: Vec<_> = (0..count)
        .map(|_| TcpListener::bind("127.0.0.1:0").unwrap())
        .collect();
    let urls = listeners.iter().zip(1..).map(|(listener, id)| {
        let address = listener.local_addr().unwrap();
        (id, format!("http://{address}"))
    });
    let urls = urls.collect();
    (listeners, urls)
}

#[test]
fn detectors_meet_see_one_go_and_come_back() {
    let (listeners, urls) = ports(3);
    let mut running = start_all(listeners, &urls);
    for node in &running {
        node.until("all hear all", |suspicions| {
            (1..=3).all(|id| suspicions.boot(id) == Some(10 + id))
        });
        node.until_reported("all are alive and have a round trip", |reports| {
            reports.iter().all(|report| report.state == State::Alive)
                && reports
                    .iter()
                    .filter(|report| report.round_trip.is_some())
                    .count()
                    == 2
        });
    }
    let address = running[2].address;
    running.pop().unwrap().stop();
    for node in &running {
        let after = node.until("3 is gone", |suspicions| {
            suspicions.is_suspected(3, &Voters::new(1..=3))
        });
        println!("a majority suspects 3 after {after:?}");
        node.until_reported("3 is reported as gone", |reports| {
            reports[2].node == 3 && reports[2].state == State::Suspected(Evidence::Gone)
        });
        assert!(
            !node
                .detector
                .suspicions()
                .borrow()
                .is_suspected(2, &Voters::new(1..=3))
        );
    }
    let again = Running::start(3, 99, TcpListener::bind(address).unwrap(), &urls);
    for node in &running {
        node.until("3 is back", |suspicions| {
            suspicions.boot(3) == Some(99) && suspicions.suspicions().count() == 0
        });
    }
    again.until("it hears all", |suspicions| {
        (1..=3).all(|id| suspicions.hears(id))
    });
    again.stall_monitor.track_log_io(|| {
        running[0].until("3 is sick", |suspicions| {
            suspicions
                .stalled(3)
                .is_some_and(|stall| stall.part == Part::LogSync)
        });
        running[0].until_reported("3 is reported as sick and recently heard", |reports| {
            reports[2].state == State::Sick(Part::LogSync) && reports[2].heard < reports[2].patience
        });
        again.until_reported("3 reports itself as sick", |reports| {
            reports[2].state == State::Sick(Part::LogSync) && reports[2].heard.is_none()
        });
    });
    running[0].until("3 is well", |suspicions| suspicions.stalled(3).is_none());
    again.stop();
    running.into_iter().for_each(Running::stop);
}

#[test]
fn a_node_that_stays_out_is_also_gone_for_peers_that_connect_later() {
    let (listeners, urls) = ports(3);
    let mut running = start_all(listeners, &urls);
    until_all_hear_all(&running);
    running[2].stall_monitor.stay_out();
    running[0].until("3 is gone", |suspicions| {
        suspicions.is_suspected(3, &Voters::new(1..=3))
    });
    let address = running[0].address;
    running.remove(0).kill();
    let listener = TcpListener::bind(address).unwrap();
    running.insert(0, Running::start(1, 99, listener, &urls));
    running[0].until("3 is gone for the restarted node", |suspicions| {
        evidence(suspicions, 3) == Some(Evidence::Gone)
    });
    running[2].until("3 still hears all nodes", |suspicions| {
        suspicions.boot(1) == Some(99) && (1..=3).all(|id| suspicions.hears(id))
    });
    running.into_iter().for_each(Running::stop);
}

#[test]
fn a_killed_node_is_gone_but_behind_a_proxy_it_is_silent() {
    for proxied in [false, true] {
        let (listeners, mut urls) = ports(3);
        if proxied {
            let third = listeners[2].local_addr().unwrap();
            urls[2].1 = format!("http://{}", proxy(third));
        }
        let mut running = start_all(listeners, &urls);
        until_all_hear_all(&running);
        running.pop().unwrap().kill();
        let died = Instant::now();
        for node in &running {
            node.until("3 is suspected", |suspicions| {
                suspicions.is_suspected(3, &Voters::new(1..=3))
            });
            println!("proxied: {proxied}, a majority after {:?}", died.elapsed());
            let expected = if proxied {
                Evidence::Silent
            } else {
                Evidence::Gone
            };
            assert_eq!(
                evidence(&node.detector.suspicions().borrow(), 3),
                Some(expected)
            );
        }
        running.into_iter().for_each(Running::stop);
    }
}

#[test]
fn a_peer_whose_name_is_looked_up_is_met_too() {
    let (listeners, urls) = ports(2);
    let port = |url: &str| url.rsplit(':').next().unwrap().to_string();
    let names: Vec<_> = urls
        .iter()
        .map(|(id, url)| (*id, format!("http://localhost:{}", port(url))))
        .collect();
    let running = start_all(listeners, &names);
    for node in &running {
        node.until("both hear both", |suspicions| {
            suspicions.hears(1) && suspicions.hears(2)
        });
    }
    running.into_iter().for_each(Running::stop);
}

/// Connects to a detector and sends `bytes`. Returns the time until the detector closes the connection.
fn knock(address: SocketAddr, bytes: &[u8]) -> Duration {
    let begun = Instant::now();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
    // The write may fail, because the detector may close the connection first.
    let _ = stream.write_all(bytes);
    let mut answer = [0; 2 * LONGEST_MESSAGE_BYTES];
    loop {
        match stream.read(&mut answer) {
            Ok(0) => return begun.elapsed(),
            Ok(_) => assert!(begun.elapsed() < WAIT_MAX, "the connection is still open"),
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                return begun.elapsed();
            }
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn connections_without_a_valid_greeting_are_closed() {
    let (mut listeners, urls) = ports(2);
    let silent = listeners.pop().unwrap();
    let node = Running::start(1, 11, listeners.pop().unwrap(), &urls);
    let greeting = Greeting {
        cluster_id: 77,
        from: 2,
        to: 1,
        boot: 5,
    };
    let wrong = [
        Greeting {
            cluster_id: 78,
            ..greeting
        },
        Greeting {
            from: 3,
            ..greeting
        },
        Greeting { to: 2, ..greeting },
        Greeting {
            boot: 0,
            ..greeting
        },
    ];
    for greeting in wrong {
        knock(node.address, &greeting.encode());
    }
    let garbage = [greeting.encode().as_slice(), &[0xff; 64]].concat();
    for hostile in [
        &b"hello"[..],
        b"GET / HTTP/1.1\r\n\r\n",
        &[0; 100],
        &garbage,
    ] {
        knock(node.address, hostile);
    }
    let mute = knock(node.address, &greeting.encode()[..20]);
    assert!(mute >= limits::DETECTOR_GREETING_MAX, "{mute:?}");
    let many: Vec<_> = (0..4 * limits::DETECTOR_UNVERIFIED_MAX)
        .map(|_| TcpStream::connect(node.address).unwrap())
        .collect();
    // The invalid connections above do not prove node 2 alive. Its port accepts connections but never answers.
    node.until("2 is silent", |suspicions| {
        evidence(suspicions, 2) == Some(Evidence::Silent)
    });
    drop(many);
    drop(silent);
    node.until("2 is gone", |suspicions| {
        evidence(suspicions, 2) == Some(Evidence::Gone)
    });
    node.stop();
}

#[test]
fn a_name_that_means_several_addresses_is_gone_only_if_all_refuse() {
    let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
    let mut addresses = Addresses::default();
    assert_eq!(addresses.failure(), Failure::Other, "none is known");
    addresses.failed(&refused);
    assert_eq!(addresses.failure(), Failure::Refused);
    addresses.failed(&io::ErrorKind::HostUnreachable.into());
    assert_eq!(addresses.failure(), Failure::Other);
}
