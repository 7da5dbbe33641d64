//! Runners that are killed, stopped and started again, each under a name that its guests write into the ledger.

use std::process::Command;
use std::time::Duration;

use hourhand_core::clock::wall_us;

use super::faults::sized;
use super::ledger::Ledger;
use crate::hourhand::{Hourhand, Runner};

/// How a runner's process is made, by its number: its store, its clock.
type Make<'a> = Box<dyn Fn(usize, &mut Command) + Send + Sync + 'a>;

/// What the usual lease and the heartbeats before it leave: who was stopped for less has lost nothing.
const SURELY_KEPT: Duration = Duration::from_millis(3_800);

/// The runners of a scenario. Each keeps its state directory, so that one that was killed comes back as itself.
pub struct Fleet<'a> {
    here: &'a Hourhand,
    ledger: &'a Ledger,
    arguments: Vec<String>,
    make: Make<'a>,
    members: Vec<Member>,
    kills: u64,
}

struct Member {
    runner: Runner,
    /// `<number>.<how often it was started>`.
    name: String,
    started: u32,
}

impl Member {
    fn wait_until_it_serves(&self) {
        self.runner.logs("the runner serves");
    }
}

impl<'a> Fleet<'a> {
    /// So many runners with these arguments, once all of them serve.
    pub fn start(
        here: &'a Hourhand,
        ledger: &'a Ledger,
        count: usize,
        arguments: &[&str],
        make: impl Fn(usize, &mut Command) + Send + Sync + 'a,
    ) -> Self {
        let arguments = arguments
            .iter()
            .map(|argument| (*argument).to_owned())
            .collect();
        let mut fleet = Self {
            here,
            ledger,
            arguments,
            make: Box::new(make),
            members: Vec::new(),
            kills: 0,
        };
        for number in 0..count {
            let member = fleet.member(number, 1);
            fleet.members.push(member);
        }
        fleet.members.iter().for_each(Member::wait_until_it_serves);
        fleet
    }

    fn member(&self, number: usize, started: u32) -> Member {
        let (state, name) = (format!("state-{number}"), format!("{number}.{started}"));
        let mut arguments = vec![
            "--state-dir",
            &state,
            "--completed-count",
            "none",
            "--completed-bytes",
            "none",
            "--completed-age",
            "none",
        ];
        arguments.extend(self.arguments.iter().map(String::as_str));
        let runner = self.here.runner_made(&arguments, |command| {
            // Beside other tests, only a scenario that is about the lease has the usual one.
            command
                .env("LEDGER_RUNNER", &name)
                .env("HOURHAND_LEASE", sized("1m", "5s"));
            (self.make)(number, command);
        });
        Member {
            runner,
            name,
            started,
        }
    }

    /// How many there are.
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// How many were killed so far.
    pub fn kills(&self) -> u64 {
        self.kills
    }

    /// kill -9, and another in its place. What it had in hand may run again.
    pub fn kill(&mut self, number: usize) {
        let member = &mut self.members[number];
        let before = wall_us();
        member.runner.kill();
        self.ledger.excuse(&member.name, before, wall_us());
        let started = member.started + 1;
        self.members[number] = self.member(number, started);
        self.kills += 1;
    }

    /// Stops one gracefully and starts another in its place, as an upgrade does. No job may run again for it.
    pub fn replace(&mut self, number: usize) {
        let member = &mut self.members[number];
        assert!(member.runner.stop().success(), "{}", member.runner.log());
        let started = member.started + 1;
        self.members[number] = self.member(number, started);
        self.members[number].wait_until_it_serves();
    }

    /// SIGSTOP, and SIGCONT after a while. When that is about as long as the lease, others may have run what it had in hand.
    pub fn stop(&self, number: usize, span: Duration) {
        let member = &self.members[number];
        let before = wall_us();
        member.runner.signal(libc::SIGSTOP);
        std::thread::sleep(span);
        member.runner.signal(libc::SIGCONT);
        // A shorter stop excuses only the attempts that the store shows as reclaimed: a busy machine can add to it.
        let is_long = Duration::from_micros(wall_us() - before) > SURELY_KEPT;
        self.ledger
            .excuse(&member.name, before, if is_long { wall_us() } else { 0 });
    }

    /// The name that a runner's guests write down.
    pub fn name(&self, number: usize) -> &str {
        &self.members[number].name
    }

    /// A runner.
    pub fn runner(&self, number: usize) -> &Runner {
        &self.members[number].runner
    }

    /// Whether all of them live still.
    ///
    /// # Panics
    /// When one has ended by itself.
    #[track_caller]
    pub fn assert_alive(&mut self) {
        for member in &mut self.members {
            let ended = member.runner.child.try_wait().expect("wait for a runner");
            assert_eq!(
                ended,
                None,
                "runner {} has ended by itself: {}",
                member.name,
                member.runner.log()
            );
        }
    }
}
