use super::*;
use crate::fixture;

#[test]
fn events_of_one_map_are_one_change() {
    let mut events = fixture::stored().events;
    events.reverse();
    let found = changes(&events);
    assert_eq!(found.len(), 2, "{found:?}");
    assert_eq!(
        found[0].what,
        [
            "rooms-agent-c failed by the verdict of their peers",
            "5461 slots of rooms-3 have new owners"
        ]
    );
    assert_eq!(found[0].applied_milliseconds, Some(5));
    assert_eq!(found[1].epoch, Some(1_767_258_001));
}

#[test]
fn other_events_stand_alone() {
    let mut events = fixture::stored().events;
    events.truncate(2);
    for event in &mut events {
        event.message = Some("MassFailure is over: planning goes on".to_owned());
    }
    let found = changes(&events);
    assert_eq!(found.len(), 2);
    assert_eq!(found[0].what, ["MassFailure is over: planning goes on"]);
}

#[test]
fn a_note_loses_its_epoch_wherever_it_stands() {
    for (note, text) in [
        (
            "9 slots moved (epoch 7), 9 is the fewest possible",
            "9 slots moved",
        ),
        (
            "a hold no slots any more (capacity 0, epoch 7); their nodes can go",
            "a hold no slots any more",
        ),
    ] {
        assert_eq!((brief(note), epoch_of(note)), (text.to_owned(), Some(7)));
    }
}
