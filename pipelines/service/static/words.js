// Numbers as the service's pages write them.
const UNITS = ["B", "kB", "MB", "GB", "TB"];

export const count = number => number.toLocaleString("en", {maximumFractionDigits: 1}).replaceAll(",", "\u202f");
export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

export function bytes(number) {
  const power = Math.min(UNITS.length - 1, Math.floor(Math.log10(number || 1) / 3));
  return `${count(number / 1000 ** power)} ${UNITS[power]}`;
}
