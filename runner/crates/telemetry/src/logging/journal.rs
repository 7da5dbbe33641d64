//! Gives log lines their priority in systemd's journal, which reads it from a prefix such as `<4>`.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

/// Whether stderr goes to the journal. A process can inherit the variable without the stream, so both are compared.
pub(super) fn is_stderr() -> bool {
    let Ok(journal_stream) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };

    let stderr = io::stderr().as_fd().try_clone_to_owned().map(File::from);
    let metadata = stderr.and_then(|file| file.metadata());
    metadata.is_ok_and(|file| journal_stream == format!("{}:{}", file.dev(), file.ino()))
}

/// Puts the prefix of the level before each line.
pub(super) fn with_priority(text: &str, level: Level) -> String {
    let prefix = match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    };

    text.split_inclusive('\n')
        .flat_map(|line| [prefix, line])
        .collect()
}

/// Makes a [`PriorityLineWriter`] for each log line.
pub(super) struct JournalWriter(pub(super) BoxMakeWriter);

pub(super) struct PriorityLineWriter<'a> {
    writer: Box<dyn Write + 'a>,
    level: Level,
}

impl<'a> MakeWriter<'a> for JournalWriter {
    type Writer = PriorityLineWriter<'a>;

    fn make_writer(&'a self) -> Self::Writer {
        PriorityLineWriter {
            writer: self.0.make_writer(),
            level: Level::INFO,
        }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Self::Writer {
        PriorityLineWriter {
            level: *metadata.level(),
            ..self.make_writer()
        }
    }
}

impl Write for PriorityLineWriter<'_> {
    /// `tracing` writes one line per call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = with_priority(&String::from_utf8_lossy(line), self.level);
        self.writer.write_all(text.as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_has_its_priority() {
        let (mut reader, writer) = io::pipe().unwrap();
        let pipe = BoxMakeWriter::new(move || writer.try_clone().unwrap());
        let log = tracing_subscriber::fmt()
            .with_writer(JournalWriter(pipe))
            .with_max_level(Level::DEBUG)
            .with_ansi(false)
            .with_level(false)
            .with_target(false)
            .without_time()
            .finish();

        tracing::subscriber::with_default(log, || {
            tracing::error!("one\ntwo");
            tracing::warn!("three");
            tracing::info!("four");
            tracing::debug!("five");
        });

        let lines = io::read_to_string(&mut reader).unwrap();
        assert_eq!(lines, "<3>one\n<3>two\n<4>three\n<6>four\n<7>five\n");
    }
}
