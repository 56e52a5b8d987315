// The path of the public URL, with which every link begins. The scripts are in /service/.
export const ROOT = new URL("..", import.meta.url).pathname.slice(0, -1);

// A request to the service's HTTP interface. A refusal is thrown, with its sentence and its `faults`.
export async function ask(method, path, body) {
  const answer = await fetch(ROOT + path, {method, headers: body ? {"Content-Type": "application/json"} : {}, body: body && JSON.stringify(body)});
  if (answer.status === 401) location.assign(`${ROOT}/login?next=${encodeURIComponent(location.pathname + location.search)}`);
  const data = answer.status === 204 ? null : await answer.json().catch(() => ({detail: `the service is away, and its proxy answers ${answer.status}`}));
  if (!answer.ok) throw Object.assign(new Error(data.detail), {faults: data.faults});
  return data;
}
