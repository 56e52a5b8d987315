// The uploaded photos on the page Train. Whoever may change the dataset can delete one there.
import {ask} from "./ask.js";

const gallery = document.getElementById("gallery");

gallery.onclick = async ({target}) => {
  const {name} = target.dataset;
  if (!name || !confirm(`Delete ${name} and its caption for good? A stopped run that has trained on it can then not be resumed.`)) return;
  try {
    await ask("DELETE", `/api/jobs/${gallery.dataset.job}/photos?${new URLSearchParams({name})}`);
  } catch (error) {
    return alert(error.message);
  }
  target.parentElement.remove();
  const choice = document.getElementById("photos"), left = gallery.querySelectorAll("figure").length;
  choice.checked &&= left > 0;
  choice.nextElementSibling.textContent = `Train on ${left} uploaded photo${left === 1 ? "" : "s"}`;
  for (const kind of ["input", "change"]) choice.dispatchEvent(new Event(kind, {bubbles: true}));
};
