//! What the scenarios on a Redis have in common: a server, links to it that can be troubled, runners and command lines at work.

use std::time::Duration;

use hourhand_harness::random::SeededRng;
use hourhand_harness::scenario::audit::AuditSummary;
use hourhand_harness::scenario::deployment::LedgerDeployment;
use hourhand_harness::scenario::fleet::RunnerFleet;
use hourhand_harness::scenario::producers::ProducerWorkload;
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::servers::redis_server::RedisServer;

/// How long the rest of the work may take once the last fault is over.
pub const RECOVERY_DEADLINE: Duration = Duration::from_secs(180);
/// For the scenarios that are about the lease.
pub const USUAL_LEASE: &[&str] = &["--lease", "5s"];
const RUNNERS: usize = 2;
const PRODUCERS: usize = 2;

/// A Redis and a deployment on it. The site ends first, with the doctor.
pub struct Scene {
    pub site: LedgerDeployment,
    pub redis: RedisServer,
    /// Further arguments of the runners.
    pub arguments: &'static [&'static str],
}

impl Scene {
    /// On a server of its own.
    pub fn on(redis: RedisServer) -> Self {
        Self {
            site: LedgerDeployment::new(&redis.url()),
            redis,
            arguments: &[],
        }
    }

    /// Runs two runners (through the proxies 0 and 1) and two producers (2 and 3) while `faults` runs, and then
    /// audits the ledger.
    #[track_caller]
    pub fn under_load(
        &mut self,
        what: &str,
        work: ProducerWorkload,
        faults: impl FnOnce(&Self, &ProxyGroup, &mut RunnerFleet<'_>, &mut SeededRng),
    ) -> AuditSummary {
        let mut rng = self.site.rng.fork();
        let links = ProxyGroup::to(self.redis.port(), RUNNERS + PRODUCERS);
        let rngs_and_urls = (RUNNERS..RUNNERS + PRODUCERS)
            .map(|number| (rng.fork(), links.url(number)))
            .collect();
        let site = &self.site;
        let arguments = [&["--concurrency", "64"], self.arguments].concat();
        let mut fleet = RunnerFleet::start(
            &site.here,
            &site.ledger,
            RUNNERS,
            &arguments,
            |number, command| {
                command.env("HOURHAND_STORE", links.url(number));
            },
        );
        let producers = site.producers(work);
        producers.run_during(rngs_and_urls, || faults(self, &links, &mut fleet, &mut rng));
        fleet.assert_alive();
        let balance = site.drain_and_audit(what, RECOVERY_DEADLINE);
        assert!(balance.completed > 0, "nothing was tried: {balance}");
        balance
    }

    /// A command to the server, past all links.
    pub fn command(&self, words: &[&str]) -> redis::Value {
        hourhand_harness::servers::redis_admin::command(&self.redis, words)
    }
}
