//! What a waiting job waits for, by what the store knows of its queue and of the runners.

use hourhand_core::job::{Blocked, JobView, Key, State};
use hourhand_store::{BrokenModule, RunnerInfo, SessionSeen};
use hourhand_util::units::rfc3339;
use serde::Serialize;

use super::database_wait::{broken_modules, waits_for_database};
use super::delay::Delay;
use crate::json::stats_out::{serves, serving};

/// One thing that a job waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WaitOut {
    /// Its name, which stays the same for programs.
    pub reason: Delay,
    /// The same for people, with what helps: it follows the words "waits for".
    pub message: String,
}

/// Everything that a job waits for, of the last heartbeats of all runners. Empty for a job that runs or has finished.
/// `before` is the job that goes first in its ordering key, and `now_ms` the store's clock.
pub fn waits_for(
    view: &JobView,
    before: Option<&JobView>,
    sessions: &[SessionSeen],
    paused: bool,
    now_ms: u64,
) -> Vec<WaitOut> {
    if !matches!(view.state, State::Scheduled | State::Ready) {
        return Vec::new();
    }
    let (kind, queue) = (&view.job.kind, &view.job.queue);
    let mut waits = Vec::new();
    let mut add = |reason, message| waits.push(WaitOut { reason, message });
    if view.state == State::Scheduled {
        let what = if view.attempt > 0 { "its next attempt" } else { "its due time" };
        add(Delay::DueTime, format!("{what}, {}", rfc3339(view.due_ms)));
    }
    if let Some((Blocked { by }, key)) = view.blocked.as_ref().zip(view.job.key()) {
        let name = key.as_str();
        add(
            Delay::Key,
            match (key, by) {
                (Key::Ordering(_), Some(by)) => {
                    let doing = before.map(doing).unwrap_or_default();
                    format!("its turn among the jobs with ordering key {name}: {by} goes first{doing}")
                }
                (Key::Limit(_), Some(by)) => {
                    format!("a free place: {by} and others with limit key {name} use up what its kind allows")
                }
                (Key::AfterBatch(_), Some(by)) => format!("the other jobs of batch {name}, such as {by}"),
                (Key::AfterBatch(_), None) => format!("the other jobs of batch {name}"),
                (_, None) => format!("its turn: the rate for jobs with key {name} is used up"),
            },
        );
    }
    if paused {
        add(Delay::PausedQueue, format!("its queue, which is paused: hourhand queue resume {queue}"));
    }
    let live: Vec<&RunnerInfo> = serving(sessions, now_ms).collect();
    let with_handler: Vec<&RunnerInfo> =
        live.iter().copied().filter(|info| info.kinds.contains(kind)).collect();
    let taking: Vec<&RunnerInfo> =
        with_handler.iter().copied().filter(|info| serves(info, kind, queue)).collect();
    let mut broken =
        live.iter().flat_map(|info| broken_modules(info).map(move |module| (&info.name, module)));
    if live.is_empty() {
        add(Delay::NoRunner, "a runner: none is live".to_owned());
    } else if with_handler.is_empty() {
        // A module that does not load may have had this kind among others.
        let of_kind = broken.clone().find(|(_, module)| module.kind == kind.as_str());
        match (of_kind, broken.next()) {
            (Some((runner, BrokenModule { error, .. })), _) => {
                add(
                    Delay::BrokenModule,
                    format!("a module that loads: that of kind {kind} does not on {runner}: {error}"),
                );
            }
            (None, Some((runner, BrokenModule { kind: other, error }))) => add(
                Delay::NoHandler,
                format!(
                    "a handler: no live runner serves kind {kind}. If the name is right, it may be a kind of module {other}, which does not load on {runner}: {error}"
                ),
            ),
            (None, None) => add(Delay::NoHandler, format!("a handler: no live runner serves kind {kind}")),
        }
    } else if taking.is_empty() {
        let name = &with_handler[0].name;
        add(
            Delay::NoRunner,
            format!("a runner that takes jobs of queue {queue}: {name} and others with a handler do not"),
        );
    } else {
        let database = waits_for_database(kind, taking.iter().copied());
        let database = database.map(|(reason, message)| WaitOut { reason, message });
        if waits.is_empty() {
            waits.push(database.unwrap_or_else(|| for_a_slot(&taking)));
        } else {
            // Busy connections, like busy slots, only matter to a job that could start now.
            waits.extend(database.filter(|wait| wait.reason == Delay::UnavailableDatabase));
        }
    }
    waits
}

/// What the job that goes first is doing, and what helps. It follows the words "goes first".
fn doing(before: &JobView) -> String {
    match before.state {
        State::Dead => {
            ", and is a dead letter that holds the key: retry it, edit and retry it, or delete it".to_owned()
        }
        State::Running => ", and is running".to_owned(),
        State::Scheduled if before.attempt > 0 => {
            format!(
                ", and waits for its next attempt, {}: retry it to run it now, or cancel it",
                rfc3339(before.due_ms)
            )
        }
        _ => String::new(),
    }
}

/// What keeps a job waiting that is due and has runners.
fn for_a_slot(serving: &[&RunnerInfo]) -> WaitOut {
    let slots: u32 = serving.iter().map(|info| info.concurrency).sum();
    let names = match serving {
        [one] => one.name.clone(),
        [first, others @ ..] => format!("{} and {} more", first.name, others.len()),
        [] => String::new(),
    };
    if serving.iter().all(|info| info.running >= info.concurrency) {
        let message = format!("a free slot: all {slots} of {names} are busy");
        return WaitOut { reason: Delay::FullRunners, message };
    }
    let message = format!(
        "its turn on {names}, with free slots: a limit of its kind (`concurrency` or `[fleet]` in the manifest) or the memory for jobs may be used up"
    );
    WaitOut { reason: Delay::Turn, message }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::stats_out::FRESH_MS;
    use crate::samples::sample;
    use crate::samples::{NOW, name, session};

    #[test]
    fn a_waiting_job_has_its_reasons() {
        let ready = JobView { state: State::Ready, ..sample() };
        let of = |view: &JobView, sessions: &[SessionSeen], paused| {
            let waits = waits_for(view, None, sessions, paused, NOW);
            waits.iter().map(|wait| wait.reason.as_str()).collect::<Vec<_>>().join(" ")
        };
        let with = |change: fn(&mut RunnerInfo)| {
            let mut seen = session(&["order_close"], 0);
            change(seen.info.as_mut().expect("info"));
            seen
        };
        let good = with(|_| {});
        assert_eq!(of(&ready, &[], false), "no_runner");
        assert_eq!(of(&ready, &[session(&["order_close"], FRESH_MS)], false), "no_runner");
        assert_eq!(of(&ready, &[with(|info| info.stopping = true)], false), "no_runner");
        assert_eq!(of(&ready, &[session(&["other"], 0)], false), "no_handler");
        let broken = with(|info| {
            info.kinds.clear();
            info.broken =
                vec![BrokenModule { kind: "order_close".to_owned(), error: "no export".to_owned() }];
        });
        assert_eq!(of(&ready, std::slice::from_ref(&broken), false), "broken_module");
        assert!(
            waits_for(&ready, None, std::slice::from_ref(&broken), false, NOW)[0]
                .message
                .ends_with("host:7: no export")
        );
        assert_eq!(of(&ready, &[broken, good.clone()], false), "turn", "another runner can load it");
        let shop = with(|info| {
            info.kinds.clear();
            info.broken = vec![BrokenModule { kind: "shop".to_owned(), error: "no export".to_owned() }];
        });
        let wait = waits_for(&ready, None, &[shop], false, NOW).remove(0);
        assert_eq!(wait.reason.as_str(), "no_handler");
        assert!(
            wait.message.ends_with("may be a kind of module shop, which does not load on host:7: no export"),
            "{}",
            wait.message
        );
        assert_eq!(of(&ready, &[with(|info| info.queues = vec![name("vip")])], false), "no_runner");
        assert_eq!(of(&ready, std::slice::from_ref(&good), true), "paused_queue");
        let full = with(|info| info.running = 128);
        assert_eq!(of(&ready, std::slice::from_ref(&full), false), "full_runners");
        assert_eq!(of(&ready, &[full, good.clone()], false), "turn");
        let scheduled = JobView { state: State::Scheduled, ..sample() };
        assert_eq!(of(&scheduled, &[good], false), "due_time");
        assert_eq!(of(&scheduled, &[], true), "due_time paused_queue no_runner", "all that will stop it");
        assert_eq!(of(&sample(), &[], true), "", "it has finished");
    }
}
