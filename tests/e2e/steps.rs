//! Runs: jobs whose handler has steps.
