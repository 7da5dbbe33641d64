//! Checks the server's configuration and health: the replies of INFO and CONFIG (`server`), the
//! findings about them (`findings`), the Redis user's `permissions`, and the latency of calls and
//! claims.

use async_trait::async_trait;
use hourhand_core::clock::{monotonic, wall_us};
use hourhand_store::maintain::examination::{
    CALLS_TIMED, ClockSkew, LatencySummary, StoreLatencyAndClockSkew, time_claims,
};
use hourhand_store::{DoctorFinding, ExamineStore, StoreDiagnostics, StoreError};
use redis::{Cmd, Value};

use self::server::{RedisServerInfo, RestrictedCommandReply};
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::reply::{ArrayReplyReader, into_text};

mod findings;
pub(crate) mod losses;
mod permissions;
pub(crate) mod server;

/// The target for a round trip, in milliseconds.
const ROUND_TRIP_MS_MAX: f64 = 10.0;
/// The advice when round trips miss that target.
const SLOW_NETWORK_ADVICE: &str =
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
const SLOW_LOG_ENTRIES: usize = 128;

#[async_trait]
impl ExamineStore for RedisStore {
    /// Leaves out a missing permission for INFO: the doctor reports it, so that it doesn't cause a
    /// warning at each start.
    async fn quick_findings(&self) -> Result<Vec<DoctorFinding>, StoreError> {
        let server = self.read_server_info().await?;
        let mut findings = self.server_findings(&server);

        findings.retain(|finding| finding.check != "access");
        Ok(findings)
    }

    async fn examine(&self) -> Result<StoreDiagnostics, StoreError> {
        let label = self.connection.label();
        let server = self.read_server_info().await?;
        let mut diagnostics = StoreDiagnostics::default();

        let facts = &mut diagnostics.facts;
        facts.add("store", label);
        facts.add("namespace", self.namespace.as_str());
        server.add_diagnostic_values(facts);
        facts.add_known("keys", self.key_count().await?);
        if let Some((slow, slowest_ms)) = self.slow_scripts().await? {
            facts.add("slow_scripts", slow);
            facts.add("slowest_script_ms", slowest_ms);
        }

        diagnostics.findings = self.server_findings(&server);
        diagnostics
            .findings
            .extend(self.permission_findings(&server).await?);

        match self.measure_latencies().await {
            Ok(measurements) => {
                measurements.tell(&mut diagnostics.facts);
                let latency_findings =
                    measurements.judge(label, ROUND_TRIP_MS_MAX, SLOW_NETWORK_ADVICE);
                diagnostics.findings.extend(latency_findings);
            }
            // The findings already include the missing permission.
            Err(StoreError::Refused { .. }) if diagnostics.findings.iter().any(is_access_error) => {
            }
            Err(error) => diagnostics.explain(error, "claims are refused", label)?,
        }
        Ok(diagnostics)
    }
}

impl RedisStore {
    fn server_findings(&self, server: &RedisServerInfo) -> Vec<DoctorFinding> {
        findings::check_server(
            server,
            self.connection.label(),
            self.required_replicas(),
            self.connection.has_sentinels(),
            self.accepts_lossy_server,
        )
    }

    async fn measure_latencies(&self) -> Result<StoreLatencyAndClockSkew, StoreError> {
        let (clock, round_trip) = self.time_round_trips().await?;
        Ok(StoreLatencyAndClockSkew {
            clock,
            round_trip,
            claim: time_claims(self).await?,
        })
    }

    async fn read_server_info(&self) -> Result<RedisServerInfo, StoreError> {
        // Connect first, so that any later rejection is due to the user's permissions or to an
        // unsupported command.
        let connected = self
            .connection
            .ensure_connected(self.connection.deadline())
            .await?;

        let info_reply = self.try_command(&RedisServerInfo::info_command()).await?;
        let info = info_reply.try_map(into_text)?;

        let mut get = redis::cmd("CONFIG");
        get.arg("GET").arg(&SETTINGS);
        let settings = self.try_command(&get).await?.try_map(parse_pairs)?;

        let mut server = RedisServerInfo::from_replies(info, settings);
        server.is_remote = connected.is_remote();
        if losses::replays_as_default_user(&server) {
            let dry_run = RedisServerInfo::default_user_command(&self.keys);
            server.record_default_user(&self.try_command(&dry_run).await?);
        }
        Ok(server)
    }

    /// Whether the server has finished its background work: `fsync` and rewrites of the append-only
    /// file, snapshots, and freeing memory. Work that the server doesn't report counts as finished.
    ///
    /// # Errors
    /// When the store is unavailable.
    pub async fn is_at_rest(&self) -> Result<bool, StoreError> {
        let server = self.read_server_info().await?;
        let busy_fields = [
            "aof_pending_bio_fsync",
            "aof_rewrite_in_progress",
            "rdb_bgsave_in_progress",
            "lazyfree_pending_objects",
        ];

        Ok(busy_fields
            .iter()
            .all(|name| server.info_number(name).is_none_or(|number| number == 0)))
    }

    /// The CPU time of the server's main thread, which runs all commands, in milliseconds. `None`
    /// if the server doesn't report it.
    ///
    /// # Errors
    /// When the store is unavailable.
    pub async fn cpu_ms(&self) -> Result<Option<f64>, StoreError> {
        let server = self.read_server_info().await?;
        let seconds = |name: &str| server.info(name)?.parse::<f64>().ok();
        let used = seconds("used_cpu_user_main_thread").zip(seconds("used_cpu_sys_main_thread"));
        Ok(used.map(|(user, sys)| (user + sys) * 1_000.0))
    }

    /// How many replicas the settings require. The default adapts to the server, so it needs no check.
    fn required_replicas(&self) -> u32 {
        self.replicas
            .as_ref()
            .and_then(|replicas| replicas.configured())
            .unwrap_or(0)
    }

    /// Sends a command that the user may lack permission for, or that the server may not support.
    async fn try_command(&self, cmd: &Cmd) -> Result<RestrictedCommandReply<Value>, StoreError> {
        let result = self.connection.run_command(cmd, ResendPolicy::Once).await;
        RestrictedCommandReply::from_result(result)
    }

    async fn key_count(&self) -> Result<Option<u64>, StoreError> {
        let RestrictedCommandReply::Available(reply) =
            self.try_command(&redis::cmd("DBSIZE")).await?
        else {
            return Ok(None);
        };
        crate::format::reply::into_number(reply).map(Some)
    }

    /// How many of the last entries of the slow log are our scripts, and how long the slowest took
    /// in milliseconds.
    async fn slow_scripts(&self) -> Result<Option<(u64, f64)>, StoreError> {
        let mut get = redis::cmd("SLOWLOG");
        get.arg("GET").arg(SLOW_LOG_ENTRIES);
        let RestrictedCommandReply::Available(reply) = self.try_command(&get).await? else {
            return Ok(None);
        };

        let mut count = 0;
        let mut slowest_us = 0;
        let mut entries = ArrayReplyReader::new(reply)?;
        while !entries.is_empty() {
            let mut entry = entries.next_list()?;
            let _id = entry.next_value()?;
            let _timestamp = entry.next_value()?;
            let took_us: u64 = entry.next_number()?;

            let mut words = entry.next_list()?;
            while !words.is_empty() {
                let is_our_key = self.keys.strip_shard_prefix(&words.next_bytes()?).is_some();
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
    /// and a summary of their durations.
    async fn time_round_trips(&self) -> Result<(ClockSkew, LatencySummary), StoreError> {
        let mut round_trips = Vec::with_capacity(CALLS_TIMED);
        let mut best_estimate: Option<ClockSkew> = None;

        for _ in 0..CALLS_TIMED {
            let sent_at = monotonic();
            let local_clock_us = wall_us();
            let store_clock_us = self.now_us().await?;
            let round_trip = monotonic().saturating_duration_since(sent_at);
            round_trips.push(round_trip);

            let one_way_us = round_trip.as_micros() as f64 / 2.0;
            let estimate = ClockSkew {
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

        Ok((
            best_estimate.unwrap_or_default(),
            LatencySummary::of(round_trips),
        ))
    }
}

fn is_access_error(finding: &DoctorFinding) -> bool {
    finding.check == "access" && finding.is_open_error()
}

/// Parses a reply of alternating names and values, or a map.
fn parse_pairs(reply: Value) -> Result<Vec<(String, String)>, StoreError> {
    let mut pairs = Vec::new();
    match reply {
        Value::Map(entries) => {
            for (name, value) in entries {
                pairs.push((into_text(name)?, into_text(value)?));
            }
        }
        reply => {
            let mut items = ArrayReplyReader::new(reply)?;
            while !items.is_empty() {
                pairs.push((items.next_text()?, items.next_text()?));
            }
        }
    }
    Ok(pairs)
}
