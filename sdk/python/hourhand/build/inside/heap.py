"""Arranges the snapshot so that a job writes to few pages. The runner restores each written page after a job."""

import builtins
import gc
import opcode
import struct
import sys
from abc import ABCMeta
from enum import EnumMeta
from inspect import CO_NESTED
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any, cast
from weakref import ref

# CPython 3.14 on wasm32. The positions of fields are in words.
SIZES = {bytearray: 28, bytes: 17, float: 16, list: 20, tuple: 16, CellType: 12}
LIST_ITEMS, TUPLE_ITEMS, FUNCTION_CODE = 3, 4, 6
IMMORTAL_MIN, IMMORTAL = 1 << 30, 5 << 28
# The allocator is dlmalloc. It has a list of free blocks for each small size, and a tree for the larger ones.
LARGE_BLOCKS, SMALL_BLOCKS, BLOCK_HEADER = (2048, 256), range(240, 0, -16), 4
HOLE_BYTES_MIN, HEADROOM_BYTES = 32 << 10, 512 << 10
# Filled holes count towards the memory limit of each job.
FILLED_BYTES_MAX = 2 << 20
# The types of constants and methods, by name because many have no public one.
DEFINITIONS = {
    *"bytes float frozenset int str tuple Pattern _abc_data _lru_cache_wrapper _tuplegetter".split(),
    *"builtin_function_or_method classmethod property staticmethod".split(),
    *(f"{name}_descriptor" for name in "classmethod getset member method wrapper".split()),
}


def _memory() -> memoryview:
    """All words of the engine's memory. It has no `ctypes`, so this makes a `bytearray` that begins at address 0."""
    size = (1 << 31) - 4
    header = struct.pack("7I", IMMORTAL, id(bytearray), size, size, 0, 0, 0)
    # LOAD_DEREF returns the object whose address is in a cell. A float has its value in the same place.
    (cell,) = struct.unpack("d", struct.pack("Q", id(header) + SIZES[bytes] - 1))
    program = b"".join(bytes([opcode.opmap[name], 0]) for name in ("RESUME", "LOAD_DEREF", "RETURN_VALUE"))
    load = FunctionType(Heap.__init__.__code__.replace(co_code=program), {})
    words = memoryview(load(cell)).cast("I")
    words[id(header) // 4] = IMMORTAL
    return words


def has_known_layout() -> bool:
    if sys.version_info[:2] != (3, 14) or any(kind.__basicsize__ != size for kind, size in SIZES.items()):
        return False
    words, is_malloc = _memory(), sys.getallocatedblocks() == 0
    has_code = words[id(_memory) // 4 + FUNCTION_CODE] == id(_memory.__code__)
    return is_malloc and has_code and words[id(None) // 4] >= IMMORTAL


class Heap:
    def __init__(self) -> None:
        self.words = _memory()
        self.bytes_left = FILLED_BYTES_MAX

    def addresses(self, objects: list[Any]) -> memoryview:
        """`id` would call the audit hook for each."""
        first = self.words[id(objects) // 4 + LIST_ITEMS] // 4
        return self.words[first : first + len(objects)]

    def make_immortal(self, objects: list[Any]) -> None:
        """CPython doesn't write the reference counts of such objects."""
        for address in set(self.addresses(objects)):
            if self.words[address // 4] < IMMORTAL_MIN:
                self.words[address // 4] = IMMORTAL

    def gather(self, hot: list[CodeType], objects: list[object]) -> None:
        """Replaces this code by copies that lie side by side, because each branch writes a counter into its code."""
        words, originals = self.words, dict(zip(self.addresses(hot), hot, strict=True))
        functions = [each for each in objects if type(each) is FunctionType]
        pairs = zip(functions, self.addresses(functions), strict=True)
        functions = [each for each, address in pairs if words[address // 4 + FUNCTION_CODE] in originals]
        names = {"__new__", "__init__", "_abc_impl", "__class__", "__dict__", "__name__"}.union(
            *(code.co_names for code in hot)
        )
        literals = gc.get_referents(*(code.co_consts for code in hot))
        self.make_immortal(_definitions(functions, names) + hot + literals + gc.get_referents(*literals))
        slots = [address // 4 + FUNCTION_CODE for address in self.addresses(functions)]
        for constants in (code.co_consts for code in originals.values()):
            slots += [id(constants) // 4 + TUPLE_ITEMS + i for i, one in enumerate(constants) if type(one) is CodeType]
        self.fill_holes()
        copies = [code.replace() for code in originals.values()]
        self.make_immortal(copies)
        moved = dict(zip(originals, self.addresses(copies), strict=True))
        # After an assignment to `__code__`, CPython would no longer specialize the calls of the function.
        for slot in slots:
            words[slot] = moved.get(words[slot], words[slot])

    def fill_holes(self) -> None:
        """The allocator prefers the smallest free block, which would spread new objects over all pages."""
        box = [object()]
        newest = self.addresses(box)
        for size in (*LARGE_BLOCKS, *SMALL_BLOCKS):
            length, start, end = size - BLOCK_HEADER - SIZES[bytes], 0, 0
            # Free blocks are never neighbours, so a run of neighbours comes from one larger block.
            while self.bytes_left > 0 and end - start < (HOLE_BYTES_MIN if size in LARGE_BLOCKS else 4 * size):
                self.bytes_left -= size
                box[0] = bytes(length) if length > 0 else object()
                address = newest[0]
                self.words[address // 4] = IMMORTAL
                start, end = start if address == end else address, address + size
        # It is free again at once, so a usual job doesn't have to grow the memory.
        bytes(HEADROOM_BYTES)


def _definitions(functions: list[FunctionType], names: set[str]) -> list[object]:
    """These functions of libraries, and the modules, classes and constants that they reach by these names.

    A job can observe the end of an instance, a mutable container or a closure, so those are not among them.
    """
    functions = [each for each in functions if not each.__code__.co_flags & CO_NESTED]
    found: list[Any] = [*functions, *gc.get_referents(*functions)]
    found += [cell for each in functions for cell in each.__closure__ or ()]
    namespaces: list[Any] = [vars(builtins), *{each.__module__: each.__globals__ for each in functions}.values()]
    seen: set[object] = set()
    for namespace in namespaces:
        for value in map(namespace.get, namespace.keys() & names):
            kind = cast(Any, type(value))
            # Another metaclass may have hooks.
            if kind is type or kind is ABCMeta or kind is EnumMeta:
                for base in {*value.__mro__} - seen:
                    seen.add(base)
                    found += base, base.__mro__, ref(base)
                    namespaces.append(vars(base))
            elif kind is ModuleType and value not in seen:
                seen.add(value)
                found += value, vars(value)
                namespaces.append(vars(value))
            elif type(kind) is type and kind.__name__ in DEFINITIONS:
                found.append(value)
    return found
