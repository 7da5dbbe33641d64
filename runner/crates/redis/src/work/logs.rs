//! Writes and reads the logs of jobs. Writing needs the job's lease.

use async_trait::async_trait;
use hourhand_store::checks::check_logs;
use hourhand_store::{AttemptLog, JobLogStore, JobRef, LogWrite, SettleReply, StoreError};

use super::settle::{count_fitting, read_settle_replies};
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::record::record_id_text;
use crate::format::reply::into_text;

const ARGUMENTS_PER_LOG: usize = 6;

#[async_trait]
impl JobLogStore for RedisStore {
    async fn write_logs(&self, logs: &[LogWrite]) -> Result<Vec<SettleReply>, StoreError> {
        if logs.is_empty() {
            return Ok(Vec::new());
        }
        check_logs(logs)?;

        let mut settled = Vec::with_capacity(logs.len());
        while settled.len() < logs.len() {
            let rest = &logs[settled.len()..];
            let step = count_fitting(rest.iter().map(|log| log.text.len()));
            settled.extend(self.write_logs_step(&rest[..step]).await?);
        }
        Ok(settled)
    }

    async fn marked_logs(&self, job: &JobRef) -> Result<Vec<AttemptLog>, StoreError> {
        let Some(location) = self.locate_one(job).await? else {
            return Ok(Vec::new());
        };
        let record = record_id_text(location.record);

        let key = self.keys.global("logs");
        let mut get = redis::cmd("HGET");
        get.arg(key).arg(&record);
        let list = into_text(
            self.connection
                .run_command(&get, ResendPolicy::Once)
                .await?,
        )?;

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
        let mut items = self.query_items(&get).await?;

        let mut logs = Vec::with_capacity(numbers.len());
        for number in numbers {
            logs.push(AttemptLog::kept(number, items.next_text()?));
        }
        Ok(logs)
    }
}

impl RedisStore {
    async fn write_logs_step(&self, logs: &[LogWrite]) -> Result<Vec<SettleReply>, StoreError> {
        let mut args: Vec<Vec<u8>> = Vec::with_capacity(logs.len() * ARGUMENTS_PER_LOG);
        for log in logs {
            args.push(record_id_text(log.lease.record).into());
            args.push(log.lease.session.0.as_bytes().to_vec());
            args.push(log.lease.token.to_string().into());
            args.push(log.attempt.to_string().into());
            args.push(log.text.as_bytes().to_vec());

            let progress = match &log.progress {
                Some(progress) => format!("{} {}", progress.percent, progress.message),
                None => String::new(),
            };
            args.push(progress.into());
        }

        let reply = self
            .connection
            .run_script(
                &self.scripts.logs,
                self.keys.job_keys(),
                &args,
                ResendPolicy::Once,
            )
            .await?;
        read_settle_replies(reply, logs.len())
    }
}
