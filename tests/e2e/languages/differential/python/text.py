"""Text, regular expressions, sorting and collections."""

import bisect
import difflib
import fnmatch
import heapq
import html
import itertools
import pprint
import re
import shlex
import string
import textwrap
import unicodedata
from collections import Counter, defaultdict, deque
from graphlib import TopologicalSorter
from operator import itemgetter


def slug() -> object:
    plain = unicodedata.normalize("NFKD", "Crème Brûlée & Ångström!").encode("ascii", "ignore").decode()
    return re.sub(r"\W+", "-", plain.lower()).strip("-")


def cases() -> object:
    return ["Straße".casefold(), "o'neil élan".title(), "ΟΔΟΣ".lower(), int("٤٢"), unicodedata.name("€"), "\N{BULLET}"]


def wrap_text() -> object:
    text = "Your long-awaited order has shipped and arrives on Tuesday."
    return [textwrap.wrap(text, 20), textwrap.shorten(text, 30), textwrap.dedent("  a\n   b")]


def template() -> object:
    return [string.Template("Hi $name, $$5 $other").safe_substitute(name="Ada"), "{a[0]!r:^9}".format(a=["x"])]


def escape_html() -> object:
    return [html.escape("<a href='x'>&"), html.unescape("&eacute;&nbsp;&#x1F600;")]


def log_lines() -> object:
    return [m.groupdict() for m in re.finditer(r"^(?P<method>[A-Z]+) (?P<path>\S+)", "GET /a 200\nPOST /é 503", re.M)]


def mask_card() -> object:
    return [
        re.sub(r"\d(?=\d{4})", "*", "4242424242424242"),
        re.split(r"(?<=[a-z])(?=[A-Z])", "parseHttpBody"),
        re.escape("a.b+c"),
    ]


def fuzzy_match() -> object:
    return [
        difflib.get_close_matches("appel", ["apple", "ape", "peach"]),
        list(difflib.unified_diff(["a", "b"], ["a", "c"])),
    ]


def search_terms() -> object:
    return [shlex.split('tag:x "two words"'), fnmatch.filter(["a.csv", "b.CSV", "c.txt"], "*.csv")]


def pretty_print() -> object:
    return pprint.pformat({"b": list(range(12)), "a": {"c": None}}, width=50)


def sort_names() -> object:
    return sorted(["Zoë", "adam", "Émile", "Adam", "_x"], key=str.casefold)


def group_orders() -> object:
    rows = sorted([("b", 1), ("a", 2), ("b", 3)], key=itemgetter(0), reverse=True)
    return [(key, [n for _, n in group]) for key, group in itertools.groupby(rows, itemgetter(0))]


def top_words() -> object:
    return [Counter("a b a c b a".split()).most_common(2), heapq.nlargest(2, [3, 9, 4]), bisect.bisect([10, 100], 50)]


def moving_window() -> object:
    windows = defaultdict(lambda: deque(maxlen=2))
    for n in range(7):
        windows[n % 2].append(n)
    return {key: list(window) for key, window in windows.items()}


def unique_ids() -> object:
    return list(set([1007, 15, 230, 15, 99999]) - {230})


def dependency_order() -> object:
    return list(TopologicalSorter({"ship": ["pack", "pay"], "pack": ["pay"]}).static_order())
