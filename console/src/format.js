// Converts values to text. A missing value becomes a dash.

const MISSING = "–";
const optional = (format) => (value) => (value == null ? MISSING : format(value));
const rounded = (value) => value.toLocaleString("en-US", { maximumFractionDigits: value < 100 ? 1 : 0 });

export const count = optional((value) => value.toLocaleString("en-US", { maximumFractionDigits: 0 }));
export const plural = (value, noun) => `${count(value)} ${noun}${Number(value) === 1 ? "" : "s"}`;
export const offset = optional(String);
export const compact = optional((value) =>
  value.toLocaleString("en-US", { notation: "compact", maximumFractionDigits: 1 }),
);
export const rate = optional((value) => `${count(value)}/s`);
export const byteRate = optional((value) => `${bytes(value)}/s`);

export const bytes = optional((value) => {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  const exponent = Math.max(0, Math.floor(Math.log2(Number(value)) / 10));
  return `${rounded(Number(value) / 1024 ** exponent)} ${units[exponent]}`;
});

export const duration = optional((value) => {
  const ms = Number(value);
  if (ms > 0 && ms < 1) return `${rounded(ms * 1000)} µs`;
  if (ms < 1000) return `${rounded(ms)} ms`;
  if (ms < 120_000) return `${rounded(ms / 1000)} s`;
  if (ms < 7_200_000) return `${rounded(ms / 60_000)} min`;
  return ms < 172_800_000 ? `${rounded(ms / 3_600_000)} h` : `${rounded(ms / 86_400_000)} d`;
});

/** A Unix time in milliseconds as a local date and time. Producers can set times that no date represents. */
export const time = optional((value) => {
  const date = new Date(Number(value));
  return Number.isNaN(date.getTime()) ? `${value} ms` : date.toLocaleString("sv-SE");
});

export const timeOfDay = (ms) => new Date(ms).toLocaleTimeString("sv-SE");

/** Like `time`, but without the date if that is today's. */
export const clock = (ms) => (new Date(ms).toDateString() === new Date().toDateString() ? timeOfDay(ms) : time(ms));

/** Escapes the characters that are invisible or that reorder the text around them, except newlines and tabs. */
export function visible(text) {
  const hidden = /(?![\n\t\u200c\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
  return text.replace(hidden, (character) => `\\u{${character.codePointAt(0).toString(16)}}`);
}

/** Makes a sentence of a warning of the broker, which can contain names. Returns null if there is none. */
export const sentence = (text) => (text ? `${text[0].toUpperCase()}${visible(text.slice(1))}.` : null);

export const clip = (text, length) => visible(text.length > length ? `${text.slice(0, length)}…` : text);

export const sum = (items, value) => items.reduce((total, item) => total + Number(value(item) ?? 0), 0);

/** Like `sum`, but null if a value is missing. */
export const total = (items, value) => (items.some((item) => value(item) == null) ? null : sum(items, value));

/** Wraps `format` for a figure that is missing only if it could not be refreshed. */
export const orUnknown = (format) => (value) => (value == null ? "unknown" : format(value));

/** The exact difference of two offsets, as a number. */
export const distance = (from, to) => Number(BigInt(to) - BigInt(from));

/** Reindents valid JSON without parsing its numbers, which would round them. Returns other text unchanged. */
export function indentJson(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, 16))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") {
      depth += 1;
      return token + newline();
    }
    if (token === "}" || token === "]") {
      depth -= 1;
      return newline() + token;
    }
    if (token === ",") return `,${newline()}`;
    return token === ":" ? ": " : token.trim();
  });
}

export function hexDump(base64) {
  const lines = atob(base64).match(/[^]{1,16}/g) ?? [];
  const hex = (number, digits) => number.toString(16).padStart(digits, "0");
  const format = (line, index) => {
    const codes = [...line].map((character) => hex(character.charCodeAt(0), 2)).join(" ");
    return `${hex(index * 16, 6)}  ${codes.padEnd(47)}  ${line.replace(/[^ -~]/g, ".")}`;
  };
  return lines.map(format).join("\n");
}
