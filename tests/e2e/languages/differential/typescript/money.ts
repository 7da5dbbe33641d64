// Money, rounding and numbers.
// biome-ignore-all lint: the programs keep the habits of ordinary code.
export function invoiceTotal(): unknown {
  const lines = [
    { cents: 1999, count: 3 },
    { cents: 450, count: 7 },
  ];
  const net = lines.reduce((sum, line) => sum + line.cents * line.count, 0);
  return { net, tax: Math.round(net * 0.0825), total: ((net * 1.0825) / 100).toFixed(2) };
}

export function fixedHalves(): unknown {
  return [1.005, 2.5, 0.125, -1.5, 8.345, -0.001, 1e21].map((n) => [n.toFixed(0), n.toFixed(2)]);
}

export function precision(): unknown {
  return [123.456, 0.00001234, 1250, 2.5].map((n) => [n.toPrecision(2), n.toExponential(1)]);
}

export function dollars(): unknown {
  const format = new Intl.NumberFormat("en-US", { style: "currency", currency: "USD" });
  return [0, 1234.5, -99.995, 1e9].map((n) => format.format(n));
}

export function localPrices(): unknown {
  const markets = [
    ["de-DE", "EUR"],
    ["en-GB", "GBP"],
    ["ja-JP", "JPY"],
    ["en-IN", "INR"],
    ["pt-BR", "BRL"],
  ];
  return markets.map(([locale, currency]) => (1234567.891).toLocaleString(locale, { style: "currency", currency }));
}

export function percentages(): unknown {
  return [0.256, 1, 0.0005].map((n) => n.toLocaleString("en-US", { style: "percent", maximumFractionDigits: 1 }));
}

export function compactCounts(): unknown {
  return [999, 1200, 999999, 3.4e9].map(new Intl.NumberFormat("en", { notation: "compact" }).format);
}

export function thousands(): unknown {
  return [(1234567.8912).toLocaleString(), 12345678901234567890n.toLocaleString("en-US")];
}

export function splitBill(): unknown {
  const [total, people] = [10000n, 3n];
  return [0n, 1n, 2n].map((i) => String(total / people + (i < total % people ? 1n : 0n)));
}

export function mortgage(): unknown {
  const rate = 0.0625 / 12;
  return ((350000 * rate) / (1 - Math.pow(1 + rate, -360))).toFixed(6);
}

export function parseAmounts(): unknown {
  return ["12.50 USD", "", " 7 ", "1e3", "0x1f", "1,000", ".5"].map(
    (s) => `${Number(s)} ${parseFloat(s)} ${parseInt(s)}`,
  );
}

export function floatText(): unknown {
  return [0.1 + 0.2, 1e21, 1e-7, 2 ** 53 + 2, -0, 5e-324, 100 / 3].map(String);
}

export function radixIds(): unknown {
  return [(1700000000000).toString(36), (255.5).toString(16), (0.123456789).toString(36), parseInt("zz", 36)];
}

export function distance(): unknown {
  const rad = (degrees: number) => (degrees * Math.PI) / 180;
  const a = Math.sin(rad(2.65) / 2) ** 2 + Math.cos(rad(48.85)) * Math.cos(rad(51.5)) * Math.sin(rad(2.48) / 2) ** 2;
  return 2 * 6371 * Math.atan2(Math.sqrt(a), Math.sqrt(1 - a));
}

export function fileSizes(): unknown {
  return [1, 1000, 1e6, 1e9, 1e15, 123456789].map((n) => [Math.floor(Math.log(n) / Math.log(1000)), Math.log10(n)]);
}

export function snowflake(): unknown {
  const id = BigInt("175928847299117063");
  return [new Date(Number((id >> 22n) + 1420070400000n)), String(BigInt.asIntN(32, id))];
}
