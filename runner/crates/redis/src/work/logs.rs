//! Writes and reads the logs of jobs. Writing needs the job's lease.

use async_trait::async_trait;
use hourhand_store::checks::check_logs;
use hourhand_store::{AttemptLog, JobLogs, JobRef, LogWrite, Settled, StoreError};

use super::settle::{fitting, read_settled};
use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::record::rid_text;
use crate::format::reply::{Items, text};

#[async_trait]
impl JobLogs for RedisStore {
    async fn write_logs(&self, logs: &[LogWrite]) -> Result<Vec<Settled>, StoreError> {
        if logs.is_empty() {
            return Ok(Vec::new());
        }
        check_logs(logs)?;
        let mut settled = Vec::with_capacity(logs.len());
        while settled.len() < logs.len() {
            let rest = &logs[settled.len()..];
            let step = fitting(rest.iter().map(|log| log.text.len()));
            settled.extend(self.log_some(&rest[..step]).await?);
        }
        Ok(settled)
    }

    async fn marked_logs(&self, job: &JobRef) -> Result<Vec<AttemptLog>, StoreError> {
        let place = self
            .locate(std::slice::from_ref(job))
            .await?
            .into_iter()
            .flatten()
            .next();
        let Some(record) = place.map(|place| rid_text(place.record)) else {
            return Ok(Vec::new());
        };
        let key = self.keys.global("logs");
        let mut get = redis::cmd("HGET");
        get.arg(key).arg(&record);
        let list = text(self.connection.command(&get, Repeat::Once).await?)?;
        // The first line has the numbers of the logs. The job's progress follows it.
        let list = list.lines().next().unwrap_or_default();
        let numbers: Vec<u64> = list
            .split(' ')
            .filter_map(|number| number.parse().ok())
            .collect();
        if numbers.is_empty() {
            return Ok(Vec::new());
        }
        let mut get = redis::cmd("HMGET");
        get.arg(key);
        for number in &numbers {
            get.arg(format!("{record}:{number}"));
        }
        let mut items = Items::of(self.connection.command(&get, Repeat::Once).await?)?;
        let mut logs = Vec::with_capacity(numbers.len());
        for number in numbers {
            logs.push(AttemptLog::kept(number, items.text()?));
        }
        Ok(logs)
    }
}

impl RedisStore {
    async fn log_some(&self, logs: &[LogWrite]) -> Result<Vec<Settled>, StoreError> {
        let mut args: Vec<Vec<u8>> = Vec::with_capacity(logs.len() * 6);
        for log in logs {
            args.push(rid_text(log.lease.record).into());
            args.push(log.lease.session.0.as_bytes().to_vec());
            args.push(log.lease.token.to_string().into());
            args.push(log.attempt.to_string().into());
            args.push(log.text.as_bytes().to_vec());
            let progress = log
                .progress
                .as_ref()
                .map(|p| format!("{} {}", p.percent, p.message));
            args.push(progress.unwrap_or_default().into());
        }
        let reply = self
            .connection
            .script(&self.scripts.logs, self.keys.of_jobs(), &args, Repeat::Once)
            .await?;
        read_settled(reply, logs.len())
    }
}
