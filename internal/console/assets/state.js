// Values that several components share, and the current route.
import { useEffect, useMemo, useReducer } from "./lib/hooks.js";

// shared returns a holder whose use() hook renders the component again after each set().
export function shared(value) {
  const listeners = new Set();
  return {
    get: () => value,
    set(next) {
      value = next;
      listeners.forEach((listener) => listener());
    },
    use() {
      const [, update] = useReducer((n) => n + 1, 0);
      const rendered = value;
      useEffect(() => {
        listeners.add(update);
        if (value !== rendered) update();
        return () => listeners.delete(update);
      }, []);
      return value;
    },
  };
}

// stored is like shared, for a string in local storage. All tabs see the same value.
export function stored(key) {
  const holder = shared(localStorage.getItem(key));
  addEventListener("storage", () => holder.set(localStorage.getItem(key)));
  return {
    ...holder,
    set(value) {
      if (value) localStorage.setItem(key, value);
      else localStorage.removeItem(key);
      holder.set(value);
    },
  };
}

// cliContext is the name of the CLI context that created the session's link, if it had one.
export const cliContext = stored("fairlead.context");

// now is the time in milliseconds. It advances once a second.
export const now = shared(Date.now());
setInterval(() => document.hidden || now.set(Date.now()), 1000);

// media holds whether a media query matches.
function media(query) {
  const list = matchMedia(query);
  const holder = shared(list.matches);
  list.addEventListener("change", (e) => holder.set(e.matches));
  return holder;
}

export const isPhone = media("(max-width: 700px)"); // as in style.css

const themeChoice = stored("fairlead.theme");
const prefersDark = media("(prefers-color-scheme: dark)");

// useTheme returns "light" or "dark", and a function that switches between them.
export function useTheme() {
  const system = prefersDark.use() ? "dark" : "light";
  const theme = themeChoice.use() ?? system;
  const other = theme === "dark" ? "light" : "dark";
  document.documentElement.dataset.theme = theme;
  return [theme, () => themeChoice.set(other === system ? null : other)];
}

function parseHash() {
  const [, path, query] = location.hash.match(/^#?([^?]*)\??(.*)$/);
  const decode = (part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  };
  return { path, parts: path.split("/").filter(Boolean).map(decode), params: new URLSearchParams(query) };
}

// route is the URL's fragment, such as #/services/web?q=text. It holds all state that a link should keep.
export const route = shared(parseHash());
addEventListener("hashchange", () => route.set(parseHash()));

// href returns the link to a page, given the parts of its path.
export const href = (...parts) => "#/" + parts.map(encodeURIComponent).join("/");

// setParam changes a parameter of the route without adding to the browser's history.
export function setParam(name, value) {
  const { path, params } = parseHash();
  if (value) params.set(name, value);
  else params.delete(name);
  history.replaceState(null, "", "#" + path + (params.size ? "?" + params : ""));
  route.set(parseHash());
}

/** @returns {[string, (value: string) => void]} */
export function useParam(name, fallback = "") {
  return [route.use().params.get(name) ?? fallback, (value) => setParam(name, value === fallback ? "" : value)];
}

// useSince returns the timestamp of some seconds ago, or undefined unless they are a number. It stays the same while they do.
export function useSince(seconds) {
  return useMemo(() => (Number(seconds) > 0 ? new Date(Math.max(Date.now() - 1000 * seconds, 0)).toISOString() : undefined), [seconds]);
}
