// Locales × options × values, and packages that need Intl. Node.js and a job must give the same lines.
import { TZDate, tzName } from "@date-fns/tz";
import { addDays } from "date-fns/addDays";
import { format } from "date-fns/format";
import dayjs from "dayjs";
import timezone from "dayjs/plugin/timezone";
import utc from "dayjs/plugin/utc";
import { handler } from "hourhand";
import { DateTime, Duration } from "luxon";
import slugify from "slugify";

dayjs.extend(utc);
dayjs.extend(timezone);

const TIMES = ["2026-07-01T22:30:05.123Z", "2026-03-29T00:59:59Z", "2026-03-29T01:00:00Z", "1890-01-01T00:00:00Z"];
const ZONES = ["Europe/Berlin", "US/Eastern", "asia/kolkata", "Australia/Lord_Howe", "UTC"];
const DATES: Intl.DateTimeFormatOptions[] = [
  {},
  { dateStyle: "full", timeStyle: "full" },
  { weekday: "short", hour: "numeric", hour12: false },
  { month: "long", day: "2-digit", hour: "2-digit", minute: "2-digit", timeZoneName: "short" },
  { year: "2-digit", era: "short", minute: "numeric", second: "numeric", fractionalSecondDigits: 2 },
];
const NUMBERS: Intl.NumberFormatOptions[] = [
  {},
  { style: "percent", maximumFractionDigits: 1 },
  { notation: "compact", compactDisplay: "long" },
  { notation: "compact", style: "currency", currency: "USD", maximumFractionDigits: 1 },
  { notation: "scientific", style: "currency", currency: "JPY" },
  { style: "unit", unit: "hour", unitDisplay: "long" },
  { style: "currency", currency: "CHF", currencyDisplay: "narrowSymbol" },
  ...["USD", "EUR", "JPY", "PKR"].map((currency) => ({ style: "currency" as const, currency })),
];
const WORDS = "Zoë zoe Ärger arg Maße Masse masse a10 a2 a-b _x Æon e\u0301 é Łódź Яна 中 😀 ﬁn 한".split(" ");
const AT_BUILD = new Intl.DateTimeFormat("en-US", { timeZone: "Asia/Tokyo", timeStyle: "long" });

function* grid(locale: string): Generator<unknown> {
  const dates = TIMES.map((time) => new Date(time));
  for (const timeZone of ZONES) {
    for (const options of DATES) yield dates.toLocaleString(locale, { ...options, timeZone });
    yield [dates[0].toLocaleDateString(locale, { timeZone }), dates[0].toLocaleTimeString(locale, { timeZone })];
    const clock = Intl.DateTimeFormat(locale, { timeZone, timeStyle: "short" });
    yield [clock.formatToParts(0), clock.resolvedOptions()];
  }
  for (const options of NUMBERS) yield [0.1 + 0.2, 1, -1.005, 999_999.5, 10n ** 12n].toLocaleString(locale, options);
  for (const options of [{}, { numeric: true }, { sensitivity: "base" as const }]) {
    yield WORDS.toSorted((a, b) => a.localeCompare(b, locale, options));
  }
  yield [1, 2, 11, 23].map((n) => new Intl.PluralRules(locale, { type: "ordinal" }).select(n));
  yield [-1.001, 0, 1.5, 3].map((n) => new Intl.RelativeTimeFormat(locale, { numeric: "auto" }).format(n, "day"));
  yield new Intl.ListFormat(locale).format(["a", "b", "c"]);
  const due = DateTime.fromISO(TIMES[0], { zone: "Europe/Berlin", locale });
  yield [due.plus({ months: 6 }).toISO(), due.toFormat("cccc d LLLL ZZZZ"), due.toLocaleString(DateTime.DATETIME_HUGE)];
  yield [due.toRelative({ base: due.minus({ days: 3 }) }), Duration.fromISO("PT2H1M", { locale }).toHuman()];
  yield [due.isWeekend, due.plus({ days: 2 }).isWeekend, due.startOf("week", { useLocaleWeeks: true }).toISO()];
  yield [Number.NaN, -Infinity].toLocaleString(new Intl.Locale(locale), { style: "currency", currency: "CHF" });
}

/** What ECMA-402 says about classes and options. */
function* protocol(): Generator<unknown> {
  class Reversed extends Intl.DateTimeFormat {
    formatToParts(time: number) {
      return super.formatToParts(time).reverse();
    }
  }
  yield [new Reversed("en").formatToParts(0), `${AT_BUILD}`, Object.keys(AT_BUILD), Object.keys(String.prototype)];
  yield ZONES.map((timeZone) => new Date(0).toLocaleString("en", Object.create({ timeZone })));
  for (const options of NUMBERS) {
    yield (["1.50", "1.0001", "1200.00"] as const).map(new Intl.NumberFormat("en", options).format);
  }
  const tags = ["en-US", "de-DE"];
  yield [(1.5).toLocaleString(tags), (1.5).toLocaleString(tags.reverse())];
  yield new Intl.Collator("en", { numeric: true }).resolvedOptions();
}

/** Faults that polyfills have had. */
function* reported(): Generator<unknown> {
  const cents = { minimumFractionDigits: 2, maximumFractionDigits: 2 };
  yield new Intl.NumberFormat("en", cents).format("1234567891234567.345");
  yield [0.015, 999.995, 999_995_000].toLocaleString("en", { ...cents, notation: "compact" });
  yield (11.29).toLocaleString("en", { ...cents, roundingIncrement: 5 });
  yield (1.1).toLocaleString("en", { maximumFractionDigits: 20 });
  yield (1e4).toLocaleString("en", { style: "unit", unit: "gallon", unitDisplay: "long", notation: "scientific" });
  yield (30).toLocaleString("en", { style: "currency", currency: "EUR", notation: "compact" });
  yield dayjs("2077-07-02T09:15Z").tz("Europe/Warsaw").format();
}

export function lines(): string[] {
  const zoned = new TZDate(TIMES[1], "Europe/Berlin");
  const others = [
    [AT_BUILD.format(0), new Date(Number.NaN).toLocaleString(), "Straße".toLocaleUpperCase("de")],
    ["NFC", "NFD", "NFKC", "NFKD"].map((form) => WORDS.join().normalize(form)),
    ["istanbul ılık".toLocaleUpperCase("tr-TR"), "İZMİR IŞIK I\u0307".toLocaleLowerCase(["tr"])],
    ...protocol(),
    ...reported(),
    slugify("Crème brûlée für Zoë"),
    [dayjs(TIMES[0]).tz("Europe/Berlin").format(), dayjs.tz("2026-11-01 09:00", "America/New_York").toISOString()],
    [format(addDays(zoned, 1), "yyyy-MM-dd HH:mm xxx"), tzName("Europe/Berlin", zoned)],
  ];
  return [...["en-US", "de-DE"].flatMap((locale) => [...grid(locale)]), ...others].map((one) => JSON.stringify(one));
}

handler("intl", { timeout: "5m" }, (unnamed: string) => {
  const attempts = [
    () => (1).toLocaleString(unnamed),
    () => new Date(0).toLocaleString(unnamed),
    () => "a".localeCompare("b", unnamed),
    () => new Date(0).toLocaleString("en", { calendar: "hebrew" }),
    () => new Intl.Locale("en").minimize(),
    () => new Intl.Locale("en", { region: "GB" }),
  ];
  const refusals = attempts.map((attempt) => {
    try {
      return attempt();
    } catch (error) {
      return String(error);
    }
  });
  return { lines: lines(), refusals };
});
