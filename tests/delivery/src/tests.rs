//! Each case changes one observation of a valid history.

use super::*;

/// The span of an operation that starts at this second and takes 10 ms.
fn at(second: u64) -> Span {
    Span::new(second * 1_000_000, second * 1_000_000 + 10_000)
}

fn settlement(second: u64, action: Action, reply: Reply) -> Settlement {
    let span = at(second);
    Settlement {
        span,
        action,
        reply,
    }
}

/// Offset 0 fails twice, is redriven and succeeds. Offset 1 has the same key, and offset 2 another.
fn valid() -> History {
    let content = |offset: u64| Content {
        key: Some(format!("key-{}", offset / 2)),
        ..Content::default()
    };
    let received = |offset, attempt| Received {
        offset,
        id: Some(format!("id-{offset}")),
        content: content(offset),
        attempt,
        redrives: attempt / 3,
        first_seen_ms: offset,
        last_error: (attempt > 1).then_some(Cause::Transient),
    };
    let delivery = |second, offset, attempt, action| Delivery {
        span: at(second),
        lease_ms: 5_000,
        message: received(offset, attempt),
        version: None,
        order: Order::Key,
        settlements: vec![settlement(second + 2, action, Reply::Applied)],
    };
    let message = |offset| Message {
        content: content(offset),
        ..Message::default()
    };
    let nack = Action::Nack(Cause::Transient, None);
    let status = Status {
        end_offset: 3,
        ..Status::default()
    };
    History {
        policy: Policy {
            order: Order::Key,
            attempts_max: 2,
            backoff_ms: 1_000,
            lease_total_ms_max: 60_000,
            ..Policy::default()
        },
        messages: (0..3).map(|offset| (offset, message(offset))).collect(),
        deliveries: vec![
            delivery(10, 0, 1, nack),
            delivery(20, 0, 2, nack),
            delivery(30, 0, 3, Action::Ack),
            delivery(40, 1, 1, Action::Ack),
            delivery(10, 2, 1, Action::Ack),
        ],
        dead_letters: vec![DeadLetter {
            topic: 0,
            message: received(0, 2),
        }],
        redrives: vec![Redrive {
            start_us: at(25).start_us,
            scope: [(0, 0)].into(),
            is_complete: true,
            ..Redrive::default()
        }],
        statuses: vec![
            Status {
                span: at(15),
                lag: 2,
                oldest_timestamp_ms: Some(0),
                ..status
            },
            Status {
                span: at(99),
                acked: 3,
                dead_lettered: 1,
                redriven: 1,
                ..status
            },
        ],
        ..History::default()
    }
}

#[track_caller]
fn expect(invariant: Option<&str>, change: impl FnOnce(&mut History)) {
    let mut history = valid();
    change(&mut history);
    let violation = history.check_progress().and(history.check_complete()).err();
    assert_eq!(
        violation.as_ref().map(|violation| violation.invariant),
        invariant,
        "{violation:?}"
    );
}

/// Delivers and acknowledges the message of a delivery again, after an expired lease.
fn redeliver(history: &mut History, index: usize, second: u64) {
    let mut delivery = history.deliveries[index].clone();
    delivery.span = at(second);
    delivery.message.attempt += 1;
    delivery.message.last_error = Some(Cause::LeaseExpired);
    delivery.settlements = vec![settlement(second + 1, Action::Ack, Reply::Applied)];
    history.deliveries.push(delivery);
}

#[test]
fn unknown_outcomes_may_or_may_not_take_effect() {
    expect(None, |_| {});
    expect(None, |history| history.deliveries.reverse());
    expect(None, |history| drop(history.deliveries.remove(0)));
    expect(None, |history| {
        history.deliveries[2].settlements[0].reply = Reply::Unknown
    });
    expect(None, |history| {
        history.deliveries[4].settlements[0].reply = Reply::Unknown;
        redeliver(history, 4, 50);
    });
}

#[test]
fn each_invariant_has_a_violating_history() {
    expect(Some(COMPLETION), |history| {
        history.deliveries[3].settlements.clear()
    });
    expect(Some(COUNTS), |history| history.statuses[1].expired = 1);
    expect(Some(RECEIPTS), |history| {
        history.deliveries[0].settlements[0].span = at(21)
    });
    expect(Some(DURABILITY), |history| redeliver(history, 4, 50));
    expect(Some(KEY_ORDER), |history| {
        history.deliveries[2].settlements.clear()
    });
    expect(Some(LEASES), |history| redeliver(history, 4, 11));
    expect(Some(ATTEMPTS), |history| {
        history.deliveries[1].span = at(12)
    });
    expect(Some(IDENTITY), |history| {
        history.dead_letters[0].message.first_seen_ms = 7
    });
    expect(Some(DEAD_LETTERS), |history| {
        history.dead_letters.extend_from_within(..)
    });
    expect(Some(REDRIVES), |history| redeliver(history, 2, 35));
    expect(Some(REDRIVES), |history| history.redrives[0].scope.clear());
    expect(Some(MEMORY), |history| history.statuses[0].memory_bytes = 1);
    expect(Some(STARVATION), |history| {
        history.deliveries.truncate(2);
        history.statuses[1].paused_keys = 1;
    });
    expect(Some(ADMISSION), |history| {
        history.deliveries[0].settlements[0].reply = Reply::Throttled
    });
    expect(Some(LAG), |history| history.statuses[0].lag = 1);
    expect(Some(LAG), |history| {
        history.statuses[0].oldest_timestamp_ms = Some(1)
    });
}

#[test]
fn redriven_message_has_the_value_of_its_correction() {
    for (reply, delivered, invariant) in [
        (Reply::Applied, "new", None),
        (Reply::Applied, "", Some(IDENTITY)),
        (Reply::Unknown, "new", None),
        (Reply::Unknown, "", None),
        (Reply::Rejected, "new", Some(IDENTITY)),
    ] {
        expect(invariant, |history| {
            history.corrections.push(Correction {
                start_us: at(25).start_us,
                letter: (0, 0),
                value: "new".into(),
                reply,
            });
            history.deliveries[2].message.content.value = delivered.into();
        });
    }
}

#[test]
fn key_may_continue_only_after_its_dead_letter() {
    // Offset 1 is delivered at this second. Offset 0 is dead-lettered at 22 and leased again from 30 to 32.
    let deliver_at = |second, continues| {
        move |history: &mut History| {
            history.policy.continues = continues;
            history.deliveries[3].span = at(second);
            history.deliveries[3].settlements[0].span = at(second + 1);
        }
    };
    expect(None, deliver_at(25, true));
    expect(Some(KEY_ORDER), deliver_at(25, false));
    expect(Some(KEY_ORDER), deliver_at(16, true));
    expect(Some(LEASES), deliver_at(31, true));
    expect(Some(KEY_ORDER), |history| {
        deliver_at(25, true)(history);
        history.dead_letters.clear();
    });
}

#[test]
fn delivery_keeps_the_order_that_it_promises_after_a_change() {
    // Offset 1 is delivered at this second. Offset 0 is dead-lettered at 22 and leased again from 30 to 32.
    for (changed_at, second, order, invariant) in [
        (0, 16, Order::Unordered, None),
        (0, 16, Order::Key, Some(KEY_ORDER)),
        (0, 25, Order::Key, None),
        (26, 25, Order::Key, Some(KEY_ORDER)),
        (0, 31, Order::Key, Some(LEASES)),
    ] {
        expect(invariant, |history| {
            history.policy.order = Order::Unordered;
            history.policy.order_changes = Some(OrderChanges {
                first_us: at(changed_at).start_us,
                strictest: Order::Key,
            });
            history.deliveries[3].order = order;
            history.deliveries[3].span = at(second);
            history.deliveries[3].settlements[0].span = at(second + 1);
        });
    }
}
