// Finding and making elements.
export const $ = (id) => document.getElementById(id);
export const element = (tag, properties, ...children) => {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
};

export function options(select, pairs, value) {
  const key = JSON.stringify(pairs);
  if (select.dataset.key !== key) select.replaceChildren(...pairs.map(([each, text]) => new Option(text, each)));
  select.dataset.key = key;
  select.value = value;
}
