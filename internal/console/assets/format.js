// Formatting of the API's values. Durations arrive as "1.5s", and 64-bit integers as strings.
import { cliContext } from "./state.js";

export const none = "–";

export const seconds = (duration) => (duration === undefined ? null : parseFloat(duration));
export const unixTime = (timestamp) => Date.parse(timestamp) / 1000;

// Creating a format takes much longer than using it.
const [whole, tenths, compact] = [{ maximumFractionDigits: 0 }, { maximumFractionDigits: 1 }, { maximumFractionDigits: 1, notation: "compact" }]
  .map((options) => new Intl.NumberFormat("en", options));

export const count = (n) => whole.format(Number(n ?? 0));
export const plural = (n, noun) => `${count(n)} ${noun}${Number(n) === 1 ? "" : "s"}`;

export function rate(n) {
  if (n == null) return none;
  return (n >= 10000 ? compact : n < 10 ? tenths : whole).format(n);
}

// callRate is like rate, for calls that are known to have been made.
export const callRate = (n = 0) => (n < 0.1 ? "<0.1" : rate(n));

// some lists the first names, and counts the others.
export const some = (names, limit) => names.slice(0, limit).join(", ") + (names.length > limit ? ` and ${count(names.length - limit)} more` : "");

export function percent(ratio) {
  if (ratio == null || Number.isNaN(ratio)) return none;
  return ratio > 0 && ratio < 0.001 ? "<0.1%" : +(100 * ratio).toFixed(1) + "%";
}

export function duration(s) {
  if (typeof s === "string") s = seconds(s);
  if (s == null) return none;
  if (s === 0) return "0 s";
  if (s < 1) return +(1000 * s).toFixed(s < 0.01 ? 1 : 0) + " ms";
  if (s < 120) return +s.toFixed(s < 10 ? 1 : 0) + " s";
  if (s < 7200) return Math.round(s / 60) + " min";
  return s < 172800 ? Math.round(s / 3600) + " h" : Math.round(s / 86400) + " d";
}

export const bytes = (n) => (n >= 2 ** 30 ? +(n / 2 ** 30).toFixed(1) + " GiB" : Math.ceil((n ?? 0) / 2 ** 20) + " MiB");
export const cores = (milli = 0) => (milli > 0 && milli < 10 ? "<0.01" : String(+(milli / 1000).toFixed(2)));

// image shortens a reference of the form NAME[:TAG][@DIGEST]. The digest appears only if there is no tag.
export function image(reference = "") {
  const [name, digest] = reference.split(/@(?:sha256:)?/);
  return !digest || /:[^/]*$/.test(name) ? name : `${name}@${digest.slice(0, 12)}`;
}

export const labels = (map = {}) => Object.entries(map).map((label) => label.join("="));

export const clock = (time) => new Date(time).toLocaleTimeString("en-GB");
export const dateTime = (time) => new Date(time).toLocaleString("sv-SE"); // as 2030-01-31 23:59:59
export const zonedTime = (time) => new Date(time).toLocaleString("sv-SE", { timeZoneName: "shortOffset" });
// recentTime omits the year, and today's date.
export const recentTime = (time) => (new Date(time).toDateString() === new Date().toDateString() ? clock(time) : dateTime(time).slice(5));

// errorRatio returns the share of failed requests in a RequestRates message, or null without requests.
export const errorRatio = (r) => (r?.requestsPerSecond ? (r.errorsPerSecond ?? 0) / r.requestsPerSecond : null);
// clientErrorRatio is the same for 4xx responses.
export const clientErrorRatio = (r) => (r?.requestsPerSecond ? (r.clientErrorsPerSecond ?? 0) / r.requestsPerSecond : null);

// enumName turns a value such as RUN_STATE_FAILED into "failed".
export const enumName = (value) => value?.replace(/^[A-Z]+_STATE_/, "").toLowerCase() ?? "unknown";

export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const sentence = (text = "") => capitalized(text) + (/[.!?]$/.test(text) ? "" : ".");

export const matches = (query, ...fields) => fields.join(" ").toLowerCase().includes(query.trim().toLowerCase());

// words turns a code such as HostUnreachable into "host unreachable".
export const words = (code) => code?.replace(/(?<=[a-z])(?=[A-Z])/g, " ").toLowerCase();

// quote quotes an argument for a POSIX shell, if it needs that.
export const quote = (arg) => (/^[\w@%+=:,./-]+$/.test(arg) ? arg : `'${arg.replaceAll("'", `'\\''`)}'`);

// command returns a fairlead command line for a POSIX shell. Arguments that are false are left out.
export function command(...args) {
  if (cliContext.get()) args.unshift("--context", cliContext.get());
  return ["fairlead", ...args.filter((arg) => arg !== false).map((arg) => quote(String(arg)))].join(" ");
}
