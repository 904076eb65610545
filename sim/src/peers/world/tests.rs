use super::*;

/// An artificial protocol: each member sends its number to the next one every 100 ms, and declares
/// every member dead from which it receives something.
#[derive(Debug)]
struct Teller {
    own: NodeId,
    next: Instant,
    heard: usize,
    way: Way,
}

const PACE: Duration = Duration::from_millis(100);

impl Protocol for Teller {
    type Message = u16;

    fn start(&mut self, now: Instant, _: &mut Vec<Output<u16>>) {
        self.next = now + PACE;
    }

    fn on_message(&mut self, _: Instant, from: NodeId, _: u16, out: &mut Vec<Output<u16>>) {
        self.heard += 1;
        out.push(Output::Dead(from));
    }

    fn on_timer(&mut self, now: Instant, out: &mut Vec<Output<u16>>) {
        self.next = now + PACE;
        out.push(Output::Send {
            to: NodeId(self.own.0 % 3 + 1),
            way: self.way,
            bytes: 100,
            message: self.own.0,
        });
    }

    fn next_deadline(&self) -> Option<Instant> {
        Some(self.next)
    }
}

fn world(seed: u64, loss_per_mille: u32, way: Way) -> World<Teller> {
    let network = NetworkSettings {
        loss_per_mille,
        ..NetworkSettings::default()
    };
    World::new(network, seed, 3, |own, _| Teller {
        own,
        next: Instant::ZERO,
        heard: 0,
        way,
    })
}

fn heard(world: &World<Teller>, node: u16) -> usize {
    world.protocol(NodeId(node)).unwrap().heard
}

fn second() -> Duration {
    Duration::from_millis(1050)
}

#[test]
fn one_seed_is_one_run() {
    let run = |seed| {
        let mut world = world(seed, 200, Way::Datagram);
        world.run_for(Duration::from_secs(5));
        assert_eq!(world.dropped(), 0);
        (world.digest(), world.events().to_vec())
    };
    assert_eq!(run(1), run(1));
    assert_ne!(run(1).0, run(2).0);
}

#[test]
fn a_paused_member_handles_nothing_and_finds_its_inbox() {
    let mut world = world(1, 0, Way::Datagram);
    world.inflict(&Fault::Pause(NodeId(2)));
    world.run_for(second());
    assert_eq!(heard(&world, 2), 0);
    assert_eq!(heard(&world, 3), 0);
    assert_eq!(heard(&world, 1), 10);
    world.inflict(&Fault::Resume(NodeId(2)));
    assert_eq!(heard(&world, 2), 10);
    // Its timer runs once, late, and then continues.
    world.run_for(second());
    assert_eq!(heard(&world, 3), 11);
}

#[test]
fn a_silent_member_is_gone() {
    for way in [Way::Datagram, Way::NewStream] {
        let mut world = world(1, 0, way);
        world.inflict(&Fault::Crash(NodeId(2)));
        world.run_for(second());
        world.inflict(&Fault::Resume(NodeId(2)));
        world.run_for(second());
        assert_eq!((heard(&world, 2), heard(&world, 3)), (0, 0));
        assert_eq!(world.running(), [NodeId(1), NodeId(3)].into());
    }
}

#[test]
fn a_datagram_is_lost_and_a_stream_is_not() {
    let count = |way| {
        let mut world = world(1, 300, way);
        world.run_for(Duration::from_secs(60));
        heard(&world, 1)
    };
    let lost = count(Way::Datagram);
    assert!((350..500).contains(&lost), "{lost} of some 600 datagrams");
    // Some of the last messages have yet to be sent again, and a few streams never opened.
    let there = count(Way::NewStream);
    assert!(there > 540, "{there} of some 600 messages");
}

#[test]
fn a_cut_stops_streams_as_well() {
    let mut world = world(1, 0, Way::NewStream);
    assert!(world.inflict(&Fault::Cut(NodeId(1), NodeId(2))));
    world.run_for(second());
    assert_eq!(heard(&world, 2), 0);
    assert!(heard(&world, 3) > 5);
    assert!(!world.inflict(&Fault::OperatorDown));
}
