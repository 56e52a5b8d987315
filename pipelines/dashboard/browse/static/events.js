// How a module tells those that import it what has happened. main.js says who listens to what.
const listeners = new Map();

export function on(name, ...added) {
  listeners.set(name, [...(listeners.get(name) ?? []), ...added]);
}

// Returns what each listener has returned.
export const emit = (name, ...details) => listeners.get(name).map((listener) => listener(...details));
