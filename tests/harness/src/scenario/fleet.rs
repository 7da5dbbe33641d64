//! Runners that are killed, stopped and started again, each under a name that its guests write into the ledger.

use std::process::Command;
use std::time::Duration;

use hourhand_core::clock::wall_us;

use super::faults::sized;
use super::ledger::JobLedger;
use crate::hourhand::{Hourhand, Runner};

/// How a runner's process is made, by its number: its store, its clock.
type ConfigureRunner<'a> = Box<dyn Fn(usize, &mut Command) + Send + Sync + 'a>;

/// What the usual lease and the heartbeats before it leave: who was stopped for less has lost nothing.
const MAX_HARMLESS_PAUSE: Duration = Duration::from_millis(3_800);

/// The runners of a scenario. Each keeps its state directory, so that one that was killed comes back as itself.
pub struct RunnerFleet<'a> {
    here: &'a Hourhand,
    ledger: &'a JobLedger,
    arguments: Vec<String>,
    configure: ConfigureRunner<'a>,
    members: Vec<FleetMember>,
    kills: u64,
}

struct FleetMember {
    runner: Runner,
    /// `<number>.<how often it was started>`.
    name: String,
    generation: u32,
}

impl FleetMember {
    fn wait_until_it_serves(&self) {
        self.runner.logs("the runner serves");
    }
}

impl<'a> RunnerFleet<'a> {
    /// So many runners with these arguments, once all of them serve.
    pub fn start(
        here: &'a Hourhand,
        ledger: &'a JobLedger,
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
            configure: Box::new(make),
            members: Vec::new(),
            kills: 0,
        };
        for number in 0..count {
            let member = fleet.start_member(number, 1);
            fleet.members.push(member);
        }
        fleet
            .members
            .iter()
            .for_each(FleetMember::wait_until_it_serves);
        fleet
    }

    fn start_member(&self, number: usize, started: u32) -> FleetMember {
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
        let runner = self.here.runner_configured(&arguments, |command| {
            // Beside other tests, only a scenario that is about the lease has the usual one.
            command
                .env("LEDGER_RUNNER", &name)
                .env("HOURHAND_LEASE", sized("1m", "5s"));
            (self.configure)(number, command);
        });
        FleetMember {
            runner,
            name,
            generation: started,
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
        self.ledger
            .record_runner_fault(&member.name, before, wall_us());
        let started = member.generation + 1;
        self.members[number] = self.start_member(number, started);
        self.kills += 1;
    }

    /// Stops one gracefully and starts another in its place, as an upgrade does. No job may run again for it.
    pub fn replace(&mut self, number: usize) {
        let member = &mut self.members[number];
        assert!(member.runner.stop().success(), "{}", member.runner.log());
        let started = member.generation + 1;
        self.members[number] = self.start_member(number, started);
        self.members[number].wait_until_it_serves();
    }

    /// SIGSTOP, and SIGCONT after a while. When that is about as long as the lease, others may have run what it had in hand.
    pub fn pause(&self, number: usize, span: Duration) {
        let member = &self.members[number];
        let before = wall_us();
        member.runner.signal(libc::SIGSTOP);
        std::thread::sleep(span);
        member.runner.signal(libc::SIGCONT);
        // A shorter stop excuses only the attempts that the store shows as reclaimed: a busy machine can add to it.
        let is_long = Duration::from_micros(wall_us() - before) > MAX_HARMLESS_PAUSE;
        self.ledger
            .record_runner_fault(&member.name, before, if is_long { wall_us() } else { 0 });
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
