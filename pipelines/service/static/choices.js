// The one state of the form for a run: what the user has set, by the fields' ids. It is the fragment of the address,
// which has room for a whole run file and reaches no log. Every field is drawn from it.
const form = document.getElementById("run");
const fields = [...form.querySelectorAll("input[id], select, textarea")];

export let choices = new URLSearchParams();

export const readAddress = () => { choices = new URLSearchParams(location.hash.slice(1)); };
export const writeAddress = () => history.replaceState(null, "", `${location.pathname}${location.search}#${choices}`);
export const defaultOf = field => field.type === "checkbox" ? String(field.defaultChecked) : field.dataset.default ?? field.defaultValue ?? "";

// `followed`: as for `draw`. A field that is emptied again was never set, unless that has removed a value.
export function choose(field, followed) {
  const value = field.type === "checkbox" ? String(field.checked) : field.value;
  if (value || (followed[field.id] ?? defaultOf(field))) choices.set(field.id, value);
  else choices.delete(field.id);
}

// `followed`: by id, what fields show until the user sets them, such as a LoRA's trigger word.
export function draw(followed) {
  for (const field of fields) {
    const value = String(choices.get(field.id) ?? followed[field.id] ?? defaultOf(field));
    // What is no longer offered stays chosen, so that the check refuses it.
    if (value && field.options && ![...field.options].some(option => option.value === value)) field.add(new Option(value));
    if (field.type === "checkbox") field.checked = value === "true";
    else if (field.value !== value) field.value = value;
  }
}
