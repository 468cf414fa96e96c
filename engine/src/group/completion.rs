//! Updates a group when an append completes, loading finishes or a request is canceled.

use super::pending::{Change, Context, PendingAppend};
use super::settings::RETRY_MS;
use super::state::Group;
use crate::group::request::GroupResponse;
use crate::ids::RequestId;
use crate::rejection::Rejection;
use crate::time::Now;

impl Group {
    /// Applies the result of an append for this group. The coordinator handles successful group
    /// deletions itself.
    pub(super) fn complete_append(
        &mut self,
        append: PendingAppend,
        result: Result<(), Rejection>,
        ctx: &mut Context<'_>,
    ) {
        self.appends_in_flight -= 1;
        if let Some(recorded) = append.recorded {
            self.records_in_flight -= 1;
            if result.is_ok() {
                self.set_recorded(recorded);
            }
        }
        match append.change {
            Change::Offsets {
                id,
                changes,
                results,
                emptied,
            } => {
                self.complete_offset_changes(changes, result.is_ok());
                if let Some(generation) = emptied {
                    self.complete_record_empty(generation, result.is_ok(), ctx);
                }
                ctx.reply(id, result.map(|()| GroupResponse::Commit(results)));
            }
            Change::Transaction {
                id,
                changes,
                response,
            } => {
                self.complete_offset_changes(changes, result.is_ok());
                ctx.reply(id, result.map(|()| response));
            }
            Change::OffsetsRemoved {
                id,
                partitions,
                changes,
                results,
            } => {
                self.complete_offset_changes(changes, result.is_ok());
                if result.is_ok() {
                    for partition in partitions {
                        self.remove_offset(partition);
                    }
                }
                if let Some(id) = id {
                    ctx.reply(id, result.map(|()| GroupResponse::DeleteOffsets(results)));
                }
            }
            Change::Assignment {
                generation,
                assignments,
            } => self.complete_assignment(generation, assignments, result, ctx),
            Change::Emptied(generation) => {
                self.complete_record_empty(generation, result.is_ok(), ctx)
            }
            Change::StaticReplacements(replacements) => {
                self.complete_static_replacements(replacements, result, ctx)
            }
            Change::Incremental => self.complete_incremental_write(result, ctx),
            Change::GenerationsReserved(up_to) => self.complete_reservation(up_to, result, ctx),
            Change::Starts(value) => self.progress.record.on_appended(value, result.is_ok()),
            Change::Subscriptions(topics) => {
                self.on_subscriptions_appended(topics, result.is_ok(), ctx)
            }
            Change::Deletion(id) => self.deletion_failed(id, result, ctx),
            Change::TopicPurged(_) | Change::Barrier(_) | Change::Snapshot => {}
        }
        self.start_static_replacements(ctx);
    }

    fn deletion_failed(
        &mut self,
        id: Option<RequestId>,
        result: Result<(), Rejection>,
        ctx: &mut Context<'_>,
    ) {
        self.deleting = false;
        self.wake_by(ctx.now.monotonic.plus_ms(RETRY_MS));
        if let (Some(id), Err(rejection)) = (id, result) {
            ctx.reject(id, rejection);
        }
    }

    /// Starts the sessions of the members restored from the log.
    pub(super) fn finish_loading(&mut self, ctx: &mut Context<'_>) {
        if let Some(group) = &mut self.incremental {
            group.finish_loading(ctx.now.monotonic);
        }
        for member in self.members.values_mut() {
            let timeout_ms = u64::from(member.session_timeout_ms);
            member.session_deadline = ctx.now.monotonic.plus_ms(timeout_ms);
        }
        if self.leader.is_none() && !self.members.is_empty() {
            self.members_changed("the consumer group became a classic group", ctx);
        }
        self.update_next_wake(ctx);
    }

    /// Drops a canceled join or sync and restarts the member's session timer.
    pub(super) fn cancel_request(&mut self, id: RequestId, now: Now) {
        if let Some(group) = &mut self.incremental {
            group.cancel_request(id, now.monotonic);
            if let Some(at) = group.next_wake(self.rewrite_after) {
                self.wake_by(at);
            }
        }
        let waiting = self
            .members
            .iter()
            .find(|(_, member)| member.pending_join == Some(id) || member.pending_sync == Some(id));
        let Some(member_id) = waiting.map(|(member_id, _)| member_id.clone()) else {
            return;
        };
        self.update_member(&member_id, |member| {
            let _join = member.pending_join.take_if(|waiting| *waiting == id);
            let _sync = member.pending_sync.take_if(|waiting| *waiting == id);
        });
        self.renew_session(&member_id, now.monotonic);
    }
}
