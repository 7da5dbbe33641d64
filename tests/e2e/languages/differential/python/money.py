"""Money, rounding and numbers."""

import math
import random
import statistics
from decimal import ROUND_HALF_UP, Decimal, InvalidOperation, localcontext
from fractions import Fraction


def invoice_total() -> object:
    net = Decimal("19.99") * 3 + Decimal("4.50") * 7
    return str((net * Decimal("1.0825")).quantize(Decimal("0.01"), ROUND_HALF_UP))


def round_halves() -> object:
    return [round(2.5), round(-3.5), round(2.675, 2), round(1250, -2), f"{0.125:.2f}"]


def price_formats() -> object:
    return [f"${1234567.891:,.2f}", f"{0.256:.1%}", f"{Decimal('-5.5'):>+10.2f}", "%08.3e" % 1234.5, f"{255:#_b}"]  # noqa: UP031


def exchange_rate() -> object:
    with localcontext() as context:
        context.prec = 40
        return [str(1 / Decimal("1.0873")), str(Decimal(2).sqrt()), str(Decimal(0.1))]


def bad_amount() -> object:
    try:
        return str(Decimal("12,50"))
    except InvalidOperation as error:
        return str(error)


def split_bill() -> object:
    return [divmod(10000, 3), divmod(-7, 2), str(Fraction(1, 3) + Fraction("0.25"))]


def mortgage() -> object:
    rate = 0.0625 / 12
    return 350000 * rate / (1 - (1 + rate) ** -360)


def float_text() -> object:
    return [repr(n) for n in (0.1 + 0.2, 1e16, 1e-5, -0.0, math.fsum([0.1] * 10), float("inf"))]


def latency_summary() -> object:
    times = [12, 15, 11, 90, 14, 13]
    return [
        statistics.mean(times),
        statistics.median(times),
        round(statistics.stdev(times), 9),
        statistics.quantiles(times),
    ]


def distance() -> object:
    rad = math.radians
    a = math.sin(rad(2.65) / 2) ** 2 + math.cos(rad(48.85)) * math.cos(rad(51.5)) * math.sin(rad(2.48) / 2) ** 2
    return 2 * 6371 * math.asin(math.sqrt(a))


def check_iban() -> object:
    iban = "GB82WEST12345698765432"
    return [int("".join(str(int(c, 36)) for c in iban[4:] + iban[:4])) % 97, str(math.comb(100, 50))]


def seeded_sample() -> object:
    draw = random.Random("audit-2024")
    return [draw.random(), draw.sample(range(100), 3), draw.randint(1, 10**12)]


def seeded_account_numbers() -> object:
    return random.Random(7).sample(range(10**9, 10**10), 2)
