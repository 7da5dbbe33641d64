//! Checks the server's configuration and health: the replies of INFO and CONFIG (`server`), the
//! findings about them (`findings`), the Redis user's `permissions`, and the latency of calls and
//! claims.

use async_trait::async_trait;
use hourhand_core::clock::{monotonic, wall_us};
use hourhand_store::maintain::examination::{
    CALLS_TIMED, ClockSeen, Measures, Spread, time_claims,
};
use hourhand_store::{Cause, Examination, ExamineStore, Finding, StoreError};
use redis::{Cmd, Value};

use self::server::{Looked, Server};
use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::reply::{Items, text};

mod judge;
mod permits;
mod server;

/// The target for a round trip, in milliseconds.
const ROUND_TRIP_MS_MAX: f64 = 10.0;
/// The advice when round trips miss that target.
const SLOW_WAY: &str =
    "run the runners in the network of their Redis, and look at its load (`redis-cli --latency`)";
/// The settings that matter to us.
const SETTINGS: [&str; 9] = [
    "appendfsync",
    "auto-aof-rewrite-min-size",
    "auto-aof-rewrite-percentage",
    "min-replicas-to-write",
    "no-appendfsync-on-rewrite",
    "save",
    "slowlog-log-slower-than",
    "stop-writes-on-bgsave-error",
    "maxclients",
];
/// Entries of the slow log that are read.
const SLOW_LOG: usize = 128;

#[async_trait]
impl ExamineStore for RedisStore {
    /// Leaves out a missing permission for INFO: the doctor reports it, so that it doesn't cause a
    /// warning at each start.
    async fn quick_findings(&self) -> Result<Vec<Finding>, StoreError> {
        let server = self.look_at_server().await?;
        let mut findings = self.server_findings(&server);

        findings.retain(|finding| finding.check != "access");
        Ok(findings)
    }

    async fn examine(&self) -> Result<Examination, StoreError> {
        let place = self.connection.label();
        let server = self.look_at_server().await?;
        let mut examination = Examination::default();

        let facts = &mut examination.facts;
        facts.add("store", place);
        facts.add("namespace", self.namespace.as_str());
        server.tell(facts);
        facts.add_known("keys", self.key_count().await?);
        if let Some((slow, slowest_ms)) = self.slow_scripts().await? {
            facts.add("slow_scripts", slow);
            facts.add("slowest_script_ms", slowest_ms);
        }

        examination.findings = self.server_findings(&server);
        examination.findings.extend(self.refusals(&server).await?);

        match self.measure().await {
            Ok(measures) => {
                measures.tell(&mut examination.facts);
                let latency_findings = measures.judge(place, ROUND_TRIP_MS_MAX, SLOW_WAY);
                examination.findings.extend(latency_findings);
            }
            // The findings already include the missing permission.
            Err(StoreError::Refused(_)) if examination.findings.iter().any(is_refusal) => {}
            Err(error) => examination.explain(error, "claims are refused", place)?,
        }
        Ok(examination)
    }
}

impl RedisStore {
    fn server_findings(&self, server: &Server) -> Vec<Finding> {
        judge::set_up(
            server,
            self.connection.label(),
            self.replicas_wanted(),
            self.connection.has_sentinels(),
        )
    }

    async fn measure(&self) -> Result<Measures, StoreError> {
        let (clock, round_trip) = self.time_calls().await?;
        Ok(Measures {
            clock,
            round_trip,
            claim: time_claims(self).await?,
        })
    }

    async fn look_at_server(&self) -> Result<Server, StoreError> {
        // Connect first, so that any later rejection is due to the user's permissions or to an
        // unsupported command.
        self.connection.reach(self.connection.deadline()).await?;

        let info = match self.look(redis::cmd("INFO").arg("default")).await? {
            Looked::There(info) => Looked::There(text(info)?),
            Looked::Denied => Looked::Denied,
            Looked::Unknown => Looked::Unknown,
        };

        let mut get = redis::cmd("CONFIG");
        get.arg("GET").arg(&SETTINGS);
        let settings = match self.look(&get).await? {
            Looked::There(reply) => Looked::There(pairs(reply)?),
            Looked::Denied => Looked::Denied,
            Looked::Unknown => Looked::Unknown,
        };

        Ok(Server::read(info, settings))
    }

    /// Whether the server has finished its background work: `fsync` and rewrites of the append-only
    /// file, snapshots, and freeing memory. Work that the server doesn't report counts as finished.
    ///
    /// # Errors
    /// When the store is unavailable.
    pub async fn is_at_rest(&self) -> Result<bool, StoreError> {
        let server = self.look_at_server().await?;
        let busy_fields = [
            "aof_pending_bio_fsync",
            "aof_rewrite_in_progress",
            "rdb_bgsave_in_progress",
            "lazyfree_pending_objects",
        ];

        Ok(busy_fields
            .iter()
            .all(|name| server.number(name).is_none_or(|number| number == 0)))
    }

    /// The CPU time of the server's main thread, which runs all commands, in milliseconds. `None`
    /// if the server doesn't report it.
    ///
    /// # Errors
    /// When the store is unavailable.
    pub async fn cpu_ms(&self) -> Result<Option<f64>, StoreError> {
        let server = self.look_at_server().await?;
        let seconds = |name: &str| server.info(name)?.parse::<f64>().ok();
        let used = seconds("used_cpu_user_main_thread").zip(seconds("used_cpu_sys_main_thread"));
        Ok(used.map(|(user, sys)| (user + sys) * 1_000.0))
    }

    /// How many replicas an enqueue waits for.
    fn replicas_wanted(&self) -> u32 {
        self.replicas
            .as_ref()
            .map_or(0, |replicas| replicas.wanted())
    }

    /// Sends a command that the user may lack permission for, or that the server may not support.
    async fn look(&self, cmd: &Cmd) -> Result<Looked<Value>, StoreError> {
        match self.connection.command(cmd, Repeat::Once).await {
            Ok(Value::Nil) => Ok(Looked::Unknown),
            Ok(reply) => Ok(Looked::There(reply)),
            Err(error) if error.is_caused_by(Cause::Permission) => Ok(Looked::Denied),
            Err(StoreError::Refused(_)) => Ok(Looked::Unknown),
            Err(error) => Err(error),
        }
    }

    async fn key_count(&self) -> Result<Option<u64>, StoreError> {
        let Looked::There(reply) = self.look(&redis::cmd("DBSIZE")).await? else {
            return Ok(None);
        };
        crate::format::reply::number(reply).map(Some)
    }

    /// How many of the last entries of the slow log are our scripts, and how long the slowest took
    /// in milliseconds.
    async fn slow_scripts(&self) -> Result<Option<(u64, f64)>, StoreError> {
        let mut get = redis::cmd("SLOWLOG");
        get.arg("GET").arg(SLOW_LOG);
        let Looked::There(reply) = self.look(&get).await? else {
            return Ok(None);
        };

        let mut count = 0;
        let mut slowest_us = 0;
        let mut entries = Items::of(reply)?;
        while !entries.is_empty() {
            let mut entry = entries.list()?;
            let _id = entry.value()?;
            let _timestamp = entry.value()?;
            let took_us: u64 = entry.number()?;

            let mut words = entry.list()?;
            while !words.is_empty() {
                let is_our_key = self.keys.rest(&words.bytes()?).is_some();
                if is_our_key {
                    count += 1;
                    slowest_us = slowest_us.max(took_us);
                    break;
                }
            }
        }
        Ok(Some((count, slowest_us as f64 / 1_000.0)))
    }

    /// Times several round trips. Returns the server's clock offset, measured by the fastest one,
    /// and the spread of their durations.
    async fn time_calls(&self) -> Result<(ClockSeen, Spread), StoreError> {
        let mut round_trips = Vec::with_capacity(CALLS_TIMED);
        let mut best_estimate: Option<ClockSeen> = None;

        for _ in 0..CALLS_TIMED {
            let sent_at = monotonic();
            let local_clock_us = wall_us();
            let store_clock_us = self.now_us().await?;
            let round_trip = monotonic().saturating_duration_since(sent_at);
            round_trips.push(round_trip);

            let one_way_us = round_trip.as_micros() as f64 / 2.0;
            let estimate = ClockSeen {
                ahead_ms: (store_clock_us as f64 - local_clock_us as f64 - one_way_us) / 1_000.0,
                uncertainty_ms: one_way_us / 1_000.0,
            };
            if best_estimate
                .as_ref()
                .is_none_or(|best| estimate.uncertainty_ms < best.uncertainty_ms)
            {
                best_estimate = Some(estimate);
            }
        }

        Ok((best_estimate.unwrap_or_default(), Spread::of(round_trips)))
    }
}

fn is_refusal(finding: &Finding) -> bool {
    finding.check == "access" && finding.is_open_error()
}

/// Parses a reply of alternating names and values, or a map.
fn pairs(reply: Value) -> Result<Vec<(String, String)>, StoreError> {
    let mut pairs = Vec::new();
    match reply {
        Value::Map(entries) => {
            for (name, value) in entries {
                pairs.push((text(name)?, text(value)?));
            }
        }
        reply => {
            let mut items = Items::of(reply)?;
            while !items.is_empty() {
                pairs.push((items.text()?, items.text()?));
            }
        }
    }
    Ok(pairs)
}
