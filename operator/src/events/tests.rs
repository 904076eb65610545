use super::*;

/// People read the event of a death to find its cause. So it names a verdict if there was one, and
/// only then.
#[test]
fn the_event_of_a_death_says_how_the_operator_knows() {
    let names = || vec!["agent-b".to_owned()];
    let epoch = 7;
    let deaths = [
        (
            CellEvent::MembersFailed {
                names: names(),
                epoch,
            },
            "by the verdict of their peers",
        ),
        (
            CellEvent::MembersPresumedDead {
                names: names(),
                epoch,
            },
            "the operator's probes",
        ),
        (
            CellEvent::MembersNotReplaced {
                names: names(),
                epoch,
            },
            "their pods are gone",
        ),
    ];
    let words = deaths.each_ref().map(|(_, words)| *words);
    for (event, own) in &deaths {
        let actual = event_of(event);
        assert_eq!(
            (actual.type_, actual.reason.as_str()),
            ("Warning", "MembersFailed")
        );
        assert!(actual.note.starts_with("agent-b failed"), "{}", actual.note);
        assert!(
            actual.note.contains("(epoch 7); next: kubectl "),
            "{}",
            actual.note
        );
        for cause in words {
            assert_eq!(
                actual.note.contains(cause),
                cause == *own,
                "{}",
                actual.note
            );
        }
    }
}
