// Requests to the service's HTTP interface. A refusal is thrown, with its sentence and its `faults`.

// The path of the public URL, with which every link begins. The scripts are in /service/.
export const ROOT = new URL("..", import.meta.url).pathname.slice(0, -1);

const RETRY_MS = 2000;

// Logging out ends the session before the next page is there. A request that fails meanwhile must not lead elsewhere.
let isLeaving = false;
addEventListener("submit", event => { isLeaving ||= event.target.action === `${location.origin}${ROOT}/logout`; });
addEventListener("pageshow", () => { isLeaving = false; });

async function request(method, path, body) {
  const sent = !body || body instanceof Blob ? {method, body} : {method, headers: {"Content-Type": "application/json"}, body: JSON.stringify(body)};
  const answer = await fetch(ROOT + path, sent).catch(() => { throw Object.assign(new Error("there is no connection to the service"), {isAway: true}); });
  if (answer.ok) return answer;
  if (answer.status === 401 && !isLeaving) location.assign(`${ROOT}/login?next=${encodeURIComponent(location.pathname + location.search)}`);
  const data = await answer.json().catch(() => ({detail: `the proxy answers ${answer.status}`, isAway: true}));
  throw Object.assign(new Error(data.detail), {faults: data.faults, status: answer.status, isAway: data.isAway});
}

export async function ask(method, path, body) {
  const answer = await request(method, path, body);
  return answer.status === 204 ? null : answer.json();
}

export const askText = async path => (await request("GET", path)).text();

// If the error says that the service is away, this calls `action` once it is back.
export function whenBack(error, action) {
  if (error.isAway) setTimeout(() => ask("GET", "/api/health").then(action, again => again.isAway ? whenBack(again, action) : action()), RETRY_MS);
}

// Shows a refusal in an element, in the page's words where it has them.
export function complain(element, error) {
  const text = Object.values(error.faults ?? {}).join("; ") || error.message;
  Object.assign(element, {hidden: false, textContent: text});
  whenBack(error, () => { element.hidden ||= element.textContent === text; });
}
