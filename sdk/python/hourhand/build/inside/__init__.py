"""The code that runs in the engine, as the package `_hourhand`. It travels in each bundle."""
