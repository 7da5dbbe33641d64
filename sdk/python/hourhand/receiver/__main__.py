"""Serves a receiver on a port of its own. At SIGTERM, it finishes the running jobs."""

import argparse
import importlib
import sys

from . import Receiver
from ._server import LISTEN

parser = argparse.ArgumentParser("python -m hourhand.receiver", description=__doc__)
parser.add_argument("receiver", metavar="MODULE:NAME", help="the Receiver, such as shop.jobs:receiver")
parser.add_argument("--listen", default=LISTEN, metavar="HOST:PORT", help="default: %(default)s")
options = parser.parse_args()
module, _, name = options.receiver.partition(":")
receiver = module and name and getattr(importlib.import_module(module), name, None)
if not isinstance(receiver, Receiver):
    parser.error(f"expected MODULE:NAME of a Receiver, such as shop.jobs:receiver, got {options.receiver}")
try:
    receiver.serve(options.listen)
except (OSError, ValueError) as error:
    sys.exit(f"cannot serve at {options.listen}: {error}")
