// What the server has put into the page: its dataset's link, what this person may do, and limits.
export const SETTINGS = JSON.parse(document.getElementById("settings").textContent);
