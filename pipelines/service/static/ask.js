// Requests to the service's HTTP interface. A refusal is thrown, with its sentence and its `faults`.

// The path of the public URL, with which every link begins. The scripts are in /service/.
export const ROOT = new URL("..", import.meta.url).pathname.slice(0, -1);

async function request(method, path, body) {
  const answer = await fetch(ROOT + path, {method, headers: body ? {"Content-Type": "application/json"} : {}, body: body && JSON.stringify(body)});
  if (answer.ok) return answer;
  if (answer.status === 401) location.assign(`${ROOT}/login?next=${encodeURIComponent(location.pathname + location.search)}`);
  const data = await answer.json().catch(() => ({detail: `the proxy answers ${answer.status}`}));
  throw Object.assign(new Error(data.detail), {faults: data.faults, status: answer.status});
}

export async function ask(method, path, body) {
  const answer = await request(method, path, body);
  return answer.status === 204 ? null : answer.json();
}

export const askText = async path => (await request("GET", path)).text();
