// A request to the service's HTTP interface. A refusal is thrown, with its sentence and its `faults`.
export async function ask(method, path, body) {
  const answer = await fetch(path, {method, headers: body ? {"Content-Type": "application/json"} : {}, body: body && JSON.stringify(body)});
  if (answer.status === 401) location.assign(`/login?next=${encodeURIComponent(location.pathname + location.search)}`);
  const data = answer.status === 204 ? null : await answer.json();
  if (!answer.ok) throw Object.assign(new Error(data.detail), {faults: data.faults});
  return data;
}
