//! docs/reference/metrics.md, from the code that answers `GET /metrics`.

use hourhand_monitor::metrics_page::MetricsPageRenderer;

use super::markdown::{codes, paragraph, sentence, table};

/// The value of the labels whose values the page doesn't list.
const PLACEHOLDER: &str = "placeholder";

const INTRODUCTION: &str = "\
# Metrics

Each runner serves these metrics at `/metrics`. [Monitoring](../operate/monitoring.md#set-up-prometheus-and-grafana) shows how to scrape them.
The [number of series](../operate/monitoring.md#cardinality) is limited.

";

/// The heading and the first paragraph of a section.
type Section = (&'static str, &'static str);

const PROBLEMS: Section = (
    "Problems",
    "The [list of problems](../operate/problems.md) explains each `state` and `cause`. A problem has the label \
     `queue`, or `name` for a kind, module, schedule or database. Its series end when the problem ends.",
);
const STORE: Section = (
    "Store and queues",
    "All runners of a store show the same values, so aggregate them with `max by (job, queue)`, not `sum`.",
);
const RUNNER: Section = (
    "Runner",
    "Counters and histograms begin at 0 when the runner starts.",
);
const DATABASES: Section = (
    "Databases",
    "A runner has series for each [database](../handlers/databases.md) that its handlers use.",
);
const OUTBOXES: Section = (
    "Outbox tables",
    "A runner shows its last reading of each [outbox table](../guide/outbox.md), so a scrape doesn't query the \
     database. For the age, use `min by (job, database)`, because one runner that drains is enough.",
);

struct Metric<'a> {
    name: &'a str,
    kind: &'a str,
    help: &'a str,
    /// Each label with its fixed values.
    labels: Vec<(&'a str, Vec<&'a str>)>,
}

impl<'a> Metric<'a> {
    /// Reads the text between one `# HELP ` and the next.
    fn read(text: &'a str) -> Self {
        let [help, kind, series @ ..] = &text.lines().collect::<Vec<_>>()[..] else {
            panic!("no type: {text}")
        };
        let (name, help) = help.split_once(' ').expect("a name and a help");
        assert!(
            !series.is_empty(),
            "the labels of {name} are unknown: give it a series in MetricsPageRenderer::specimen"
        );
        let mut labels: Vec<(&str, Vec<&str>)> = Vec::new();
        let pairs = series
            .iter()
            .filter_map(|line| line.split(['{', '}']).nth(1))
            .flat_map(|all| all.split(','));
        for (label, value) in pairs.filter_map(|pair| pair.split_once('=')) {
            let at = labels
                .iter()
                .position(|(known, _)| *known == label)
                .unwrap_or_else(|| {
                    labels.push((label, Vec::new()));
                    labels.len() - 1
                });
            let (value, values) = (value.trim_matches('"'), &mut labels[at].1);
            if ![PLACEHOLDER, "(other)"].contains(&value) && !values.contains(&value) {
                values.push(value);
            }
        }
        Self {
            name,
            kind: kind.rsplit(' ').next().expect("a type"),
            help,
            labels,
        }
    }

    fn row(&self) -> [String; 4] {
        let labels =
            self.labels
                .iter()
                .filter(|(label, _)| *label != "le")
                .map(|(label, values)| {
                    if values.is_empty() {
                        codes([label])
                    } else {
                        format!("`{label}` ({})", values.join(", "))
                    }
                });
        [
            codes([self.name]),
            self.kind.to_owned(),
            labels.collect::<Vec<_>>().join(", "),
            sentence(self.help),
        ]
    }
}

#[test]
fn the_page_has_every_metric() {
    let text = MetricsPageRenderer::specimen(PLACEHOLDER);
    let metrics: Vec<Metric> = text.split("# HELP ").skip(1).map(Metric::read).collect();
    // A runner writes the metrics of the store last.
    let store = metrics
        .iter()
        .position(|metric| metric.name == "hourhand_store_up")
        .expect("a metric");
    let section_of = |at: usize| match metrics[at].name.split('_').nth(1) {
        Some("problem" | "problems") => PROBLEMS,
        Some("database") => DATABASES,
        Some("outbox") => OUTBOXES,
        _ if at >= store => STORE,
        _ => RUNNER,
    };
    let mut page = INTRODUCTION.to_owned();
    for section @ (heading, introduction) in [PROBLEMS, STORE, RUNNER, DATABASES, OUTBOXES] {
        let rows = (0..metrics.len())
            .filter(|at| section_of(*at) == section)
            .map(|at| metrics[at].row());
        page += &format!("## {heading}\n\n{}", paragraph(introduction));
        page += &table(["metric", "type", "labels", "meaning"], rows);
    }
    let (_, bounds) = metrics
        .iter()
        .flat_map(|metric| &metric.labels)
        .find(|(label, _)| *label == "le")
        .expect("a histogram");
    page += "## Histogram buckets\n\n";
    page += &paragraph(&format!(
        "All histograms have these upper bounds, in seconds: {}.",
        bounds.join(", ")
    ));
    super::matches_page("metrics.md", &page);
}
