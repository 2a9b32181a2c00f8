// The client of the API. It speaks the JSON form of the Connect protocol.
import { useEffect, useLayoutEffect, useState } from "./lib/hooks.js";
import { cliContext, shared, stored } from "./state.js";

export const session = stored("fairlead.session");
// signOutReason says why the page has no session.
export const signOutReason = shared("");

// APIError has a Connect code, such as "not_found", and may have a reason code and a hint.
class APIError extends Error {
  constructor({ code, message, details }) {
    super(message);
    const metadata = details?.[0]?.debug?.metadata ?? {};
    // The server cancels the calls in progress when it shuts down.
    const isOutage = ["unavailable", "canceled", "deadline_exceeded"].includes(code);
    Object.assign(this, { code, isOutage, reason: metadata.reason, hint: metadata.hint });
  }
}

const unreachable = () => new APIError({ code: "unavailable", message: "the request got no response" });

async function post(path, token, type, body, signal) {
  const headers = { Authorization: "Bearer " + token, "Content-Type": type };
  const response = await fetch(path, { method: "POST", headers, body, signal }).catch(() => null);
  if (response?.ok) return response;
  const failure = await response?.json().catch(() => null);
  if (!failure?.code) throw unreachable();
  const error = new APIError(failure);
  if ((failure.code === "unauthenticated" || error.reason === "IdentityRevoked") && token === session.get()) endSession(failure.message);
  throw error;
}

// call makes a unary call to a procedure, given as SERVICE/METHOD.
export async function call(procedure, request = {}, signal = AbortSignal.timeout(120_000)) {
  const response = await post("api/" + procedure, session.get(), "application/json", JSON.stringify(request), signal);
  return response.json().catch(() => Promise.reject(unreachable()));
}

// callAll is like call, but joins the pages of a list of resources.
async function callAll(procedure, request, signal) {
  const page = await call(procedure, request, signal);
  if (!page.resources || !page.nextPageToken) return page;
  const { resources = [] } = await callAll(procedure, { ...request, pageToken: page.nextPageToken }, signal);
  return { resources: [...page.resources, ...resources] };
}

// stream yields the messages of a server stream. Each has a prefix of one byte of flags and four of length.
export async function* stream(procedure, request, signal) {
  const payload = new TextEncoder().encode(JSON.stringify(request));
  const prefix = new DataView(new ArrayBuffer(5));
  prefix.setUint32(1, payload.length);
  const response = await post("api/" + procedure, session.get(), "application/connect+json", new Blob([prefix, payload]), signal);
  const reader = response.body.getReader();
  for (let buffer = new Uint8Array(); ; ) {
    const end = buffer.length < 5 ? Infinity : 5 + new DataView(buffer.buffer, buffer.byteOffset).getUint32(1);
    if (buffer.length < end) {
      const { value } = await reader.read().catch(() => ({}));
      if (!value) throw unreachable();
      const joined = new Uint8Array(buffer.length + value.length);
      joined.set(buffer);
      joined.set(value, buffer.length);
      buffer = joined;
      continue;
    }
    const message = JSON.parse(new TextDecoder().decode(buffer.subarray(5, end)));
    const isLast = buffer[0] & 2;
    if (isLast && message.error) throw new APIError(message.error);
    if (isLast) return;
    buffer = buffer.subarray(end);
    yield message;
  }
}

// signIn exchanges the code of a sign-in link for a session. It replaces any earlier session.
export async function signIn(code, context) {
  try {
    const { token } = await (await post("session", code, "application/json", "{}")).json();
    signOut();
    cliContext.set(context);
    session.set(token);
  } catch (error) {
    signOutReason.set(error.message);
    throw error;
  }
}

export function signOut() {
  const headers = { Authorization: "Bearer " + session.get() };
  if (session.get()) fetch("session", { method: "DELETE", headers }).catch(() => {}); // it also expires by itself
  endSession("");
}

function endSession(reason) {
  signOutReason.set(reason);
  session.set(null);
}

// results holds the latest result of recent queries, so that pages keep their data during an outage.
const results = new Map();
const maxResults = 200;
// failures maps each query that cannot reach the control plane to its latest result.
export const failures = shared(new Map());
const refreshes = shared(0);

// refreshAll repeats all queries of the page now.
export const refreshAll = () => refreshes.set(refreshes.get() + 1);
export const visible = shared(!document.hidden);
document.addEventListener("visibilitychange", () => {
  visible.set(!document.hidden);
  if (!document.hidden) refreshAll();
});

// A query waits for this multiple of its own duration, which limits its load on a large or busy region.
const backoffFactor = 100;

const keyOf = (procedure, request) => JSON.stringify([session.get(), procedure, request]);
const prefetched = new Map();

// prefetch starts the first call of a query that the page is about to use. The result is dropped if it is not used soon.
export function prefetch(procedure, request = {}) {
  const key = keyOf(procedure, request);
  prefetched.set(key, callAll(procedure, request, AbortSignal.timeout(10_000)));
  prefetched.get(key).catch(() => {}); // the query reports it
  setTimeout(() => prefetched.delete(key), 3000);
}

// useQuery polls a procedure while the tab is visible. It returns {data, error, at}, where data is the last
// response and at is when it arrived. A null request disables the query. The options are in seconds.
/** @param {object | null} request */
export function useQuery(procedure, request = {}, { interval = 2, maxInterval = 15, timeout = 10 } = {}) {
  const key = request && keyOf(procedure, request);
  const [, setResult] = useState();
  const refresh = refreshes.use();
  useLayoutEffect(() => { // useEffect would wait for the next frame
    if (!key) return;
    const stop = new AbortController();
    let timer;
    async function poll() {
      if (document.hidden && results.has(key)) return;
      const start = performance.now();
      const response = prefetched.get(key) ?? callAll(procedure, request, AbortSignal.any([stop.signal, AbortSignal.timeout(timeout * 1000)]));
      prefetched.delete(key);
      const outcome = await response.then(
        (data) => ({ data, at: Date.now() - 1000 * parseFloat(data.age ?? 0) }),
        (error) => (error.isOutage ? { ...results.get(key), error } : { error }),
      );
      if (stop.signal.aborted) return;
      results.delete(key);
      results.set(key, outcome);
      if (results.size > maxResults) results.delete(results.keys().next().value);
      setFailure(key, outcome.error?.isOutage && outcome);
      setResult(outcome);
      if (outcome.error?.code === "permission_denied") return; // each attempt would be added to the audit log
      const delay = backoffFactor * (performance.now() - start);
      timer = setTimeout(poll, Math.min(Math.max(delay, interval * 1000), maxInterval * 1000));
    }
    poll();
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [key, refresh]);
  useEffect(() => () => setFailure(key, null), [key]);
  return results.get(key) ?? {};
}

function setFailure(key, result) {
  const all = new Map(failures.get());
  if (result ? all.set(key, result) : all.delete(key)) failures.set(all);
}
