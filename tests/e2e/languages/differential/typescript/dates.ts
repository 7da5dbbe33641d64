// Dates and time zones.
// biome-ignore-all lint: the programs keep the habits of ordinary code.
const at = new Date("2024-03-10T07:30:05.123Z");

export function dateTexts(): unknown {
  return [at.toISOString(), at.toUTCString(), at.toDateString(), `${at}`, at.toTimeString()];
}

export function parseIsoDates(): unknown {
  return ["2024-02-29", "2024-02-29T10:00", "2024-02-29T10:00:00.123456+05:30", "2024-02-30", "2024-13-01"].map(
    Date.parse,
  );
}

export function parseLooseDates(): unknown {
  return [
    "March 5, 2024",
    "03/05/2024",
    "2024/03/05 14:00",
    "2024-03-05 14:00:00+00",
    "Tue, 05 Mar 2024 14:00:00 -0500",
    "5 Mar 2024 2:30 PM",
    "2024-03-05 14:00:00 UTC",
    "05-Mar-2024",
    "31/12/2024",
    "2024-3-5",
    "soon",
  ].map(Date.parse);
}

export function nextBillingDate(): unknown {
  const date = new Date(Date.UTC(2024, 0, 31));
  date.setUTCMonth(date.getUTCMonth() + 1);
  return [date, new Date(2024, 2, 0).getDate()];
}

export function businessDays(): unknown {
  let count = 0;
  for (const day = new Date("2024-12-01"); day < new Date("2025-01-01"); day.setDate(day.getDate() + 1)) {
    if (day.getDay() % 6) count++;
  }
  return count;
}

export function defaultLocaleDates(): unknown {
  return [at.toLocaleDateString(), at.toLocaleTimeString(), at.toLocaleString()];
}

export function customerTimes(): unknown {
  return ["America/New_York", "Asia/Kolkata", "Australia/Sydney"].map((timeZone) =>
    at.toLocaleString("en-US", { timeZone }),
  );
}

export function longDate(): unknown {
  return at.toLocaleDateString("en-US", { weekday: "long", year: "numeric", month: "long", day: "numeric" });
}

export function europeanDates(): unknown {
  return ["en-GB", "de-DE", "fr-FR"].map((locale) => new Intl.DateTimeFormat(locale, { dateStyle: "long" }).format(at));
}

export function localDay(): unknown {
  return [
    at.toLocaleDateString("en-CA", { timeZone: "America/Los_Angeles" }),
    at.toLocaleString("sv-SE", { timeZone: "Asia/Tokyo" }),
  ];
}

export function zoneParts(): unknown {
  const options = {
    timeZone: "America/Chicago",
    hour: "2-digit",
    minute: "2-digit",
    hourCycle: "h23",
    timeZoneName: "short",
  } as const;
  return new Intl.DateTimeFormat("en-US", options).formatToParts(at);
}

export function validZones(): unknown {
  return ["Europe/Paris", "Mars/Olympus", "utc"].map((timeZone) => {
    try {
      return new Intl.DateTimeFormat("en-US", { timeZone }).resolvedOptions().timeZone;
    } catch (error) {
      if (error instanceof RangeError) return null;
      throw error;
    }
  });
}

export function relativeTimes(): unknown {
  const format = new Intl.RelativeTimeFormat("en", { numeric: "auto" });
  return [format.format(-1, "day"), format.format(3, "week")];
}

export function invalidDate(): unknown {
  const date = new Date("never");
  return [String(date), JSON.stringify({ date }), Number.isNaN(+date)];
}
