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
}

export function lines(): string[] {
  const zoned = new TZDate(TIMES[1], "Europe/Berlin");
  const others = [
    [AT_BUILD.format(0), new Date(Number.NaN).toLocaleString(), "Straße".toLocaleUpperCase("de")],
    ["NFC", "NFD", "NFKC", "NFKD"].map((form) => WORDS.join().normalize(form)),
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
    () => "i".toLocaleUpperCase("tr"),
    () => DateTime.utc(2026).startOf("week", { useLocaleWeeks: true }),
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
