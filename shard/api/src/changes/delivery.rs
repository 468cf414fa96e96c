//! What a share group gives up when its order, or what it waits for, becomes weaker.

use corelog_api::changes::ConsequenceKind::{Reorder, Revive, Skip};
use corelog_engine::metadata::Isolation;
use corelog_engine::share::Contract;
use corelog_engine::tenant::{Action, GroupAccess};
use corelog_net::http::changes::{Report, Scope};
use corelog_net::text::counted;

use super::messages::GROUPS_MAX;
use super::service::Delivery;
use crate::groups::http::backlog::Backlog;
use crate::http::context::RequestContext;
use crate::service::Service;

/// The promises that a change takes back.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Weakening {
    order: bool,
    pause_at_dead_letter: bool,
    wait_for_delay: bool,
    wait_at_gap: bool,
    isolation: bool,
}

impl Weakening {
    fn of(Delivery { old, new, .. }: &Delivery) -> Self {
        let strength = |contract| match contract {
            Contract::DeadLetter => 0,
            Contract::ConvergeByVersion => 1,
            Contract::PauseKey => 2,
            Contract::PausePartition => 3,
        };
        let stays_ordered = old.contract.is_ordered() && new.contract.is_ordered();
        Self {
            order: strength(new.contract) < strength(old.contract),
            pause_at_dead_letter: stays_ordered
                && old.pauses_after_last_attempt
                && !new.pauses_after_last_attempt,
            wait_for_delay: stays_ordered && old.delay_holds_key && !new.delay_holds_key,
            wait_at_gap: stays_ordered && old.waits_at_gap && !new.waits_at_gap,
            isolation: old.isolation == Isolation::ReadCommitted && new.isolation != old.isolation,
        }
    }
}

/// Adds the consequences for each of `deliveries`, which belong to the tenant that `owner` views.
pub(super) async fn add_weakened(
    context: &RequestContext,
    owner: &Service,
    deliveries: &[Delivery],
    report: &mut Report,
) {
    let weakened = deliveries
        .iter()
        .filter(|delivery| Weakening::of(delivery) != Weakening::default());
    for (index, delivery) in weakened.enumerate() {
        let backlog = if index < GROUPS_MAX {
            Backlog::if_known(context, owner, &delivery.group, Some(delivery.source)).await
        } else {
            None
        };
        let topic = owner.catalog(|catalog| {
            let topic = catalog.unaudited().topic(delivery.source);
            topic.ok().map(|topic| topic.name.clone())
        });
        let is_visible = owner.permits(Action::Group(GroupAccess::Describe, &delivery.group));
        let scope = Scope {
            topic: topic.as_deref(),
            group: is_visible.then_some(delivery.group.as_str()),
        };
        add_one(delivery, scope, backlog.as_ref(), report);
    }
}

fn add_one(delivery: &Delivery, scope: Scope<'_>, backlog: Option<&Backlog>, report: &mut Report) {
    let weakening = Weakening::of(delivery);
    let group = match scope.group {
        Some(group) => format!("group {group:.80}"),
        None => "a group that you may not describe".to_owned(),
    };
    let topic = match scope.topic {
        Some(topic) => format!("topic {topic}"),
        None => "a topic that you may not describe".to_owned(),
    };
    let amount = |count: Option<u64>, noun: &str| match count {
        Some(count) => counted(count, noun),
        None => format!("an unknown number of {noun}s"),
    };
    let messages = backlog.map(Backlog::messages);
    let unfinished = amount(messages, "unfinished message");
    let gaps = backlog.map(|backlog| backlog.sum(|status| status.gaps));
    if weakening.order {
        let (old, new) = (delivery.old.contract.name(), delivery.new.contract.name());
        let text = format!(
            "the order of {group} in {topic} changes from {old} to {new}, so later messages can overtake a failed one; it has {unfinished}"
        );
        report.add(Reorder, scope, messages, text);
    }
    if weakening.pause_at_dead_letter {
        let keys = backlog
            .map(|backlog| backlog.sum(|status| status.paused_keys.saturating_sub(status.gaps)));
        let text = format!(
            "{group} no longer waits for a dead letter of {topic}, so later messages overtake it; that resumes {}",
            amount(keys, "paused key")
        );
        report.add(Reorder, scope, keys, text);
    }
    // Any unfinished message may have a delay that the group has not read yet.
    if weakening.wait_for_delay && messages != Some(0) {
        let text = format!(
            "a delayed message of {topic} no longer holds back the later ones of its key in {group}, which has {unfinished}"
        );
        report.add(Reorder, scope, messages, text);
    }
    if weakening.wait_at_gap && gaps != Some(0) {
        let gaps_text = amount(gaps, "gap");
        let text = format!("{group} passes {gaps_text} of lost messages in {topic}");
        report.add(Skip, scope, gaps, text);
    }
    if weakening.isolation && messages != Some(0) {
        let text = format!(
            "{group} also receives the records of aborted transactions in {topic}, where it has {unfinished}"
        );
        report.add(Revive, scope, messages, text);
    }
}
