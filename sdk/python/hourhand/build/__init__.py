"""Builds a project's handlers into a WebAssembly module: `python -m hourhand.build MODULE TARGET.wasm`."""


class BuildError(Exception):
    """The build can't go on. The message is for the user."""
