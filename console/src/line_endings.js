// Keeps the line endings of a text while it is edited. A text area turns every CRLF and CR into LF.

/**
 * @typedef {object} Lines
 * @property {string} text The text as a text area has it.
 * @property {string[]} endings The real ending for each LF in `text`.
 * @property {string} usual The ending that a new line gets.
 */

const ENDING = /\r\n?|\n/g;

/** @param {string} text */
const countLines = (text) => text.split("\n").length - 1;

/**
 * @param {string} original
 * @returns {Lines}
 */
export function splitLines(original) {
  const endings = [...(original.match(ENDING) ?? [])];
  const [usual = "\n"] = [...Map.groupBy(endings, String).values()].sort((a, b) => b.length - a.length)[0] ?? [];
  return { text: original.replace(ENDING, "\n"), endings, usual };
}

/** @param {Lines} lines */
export function joinLines({ text, endings }) {
  let index = 0;
  return text.replace(/\n/g, () => endings[index++]);
}

/**
 * Follows one input event, which replaces one range of the text. The endings outside that range stay.
 *
 * @param {Lines} lines
 * @param {string} text The new value of the text area.
 * @param {number} caret The position of its caret, which is at the end of the replacement.
 * @returns {Lines}
 */
export function applyEdit({ text: old, endings, usual }, text, caret) {
  const shorter = Math.min(old.length, text.length);
  let [before, after] = [0, 0];
  while (before < shorter && old[before] === text[before]) before += 1;
  while (after < shorter && old.at(-1 - after) === text.at(-1 - after)) after += 1;
  if (before + after > shorter) {
    // Among equal characters, only the caret tells which were added or removed.
    after = Math.max(shorter - before, Math.min(after, text.length - caret));
    before = shorter - after;
  }
  const first = countLines(old.slice(0, before));
  const removed = countLines(old.slice(before, old.length - after));
  const replaced = endings.slice(first, first + removed);
  // Lines that are pasted over others take their endings.
  const added = Array.from({ length: countLines(text.slice(before, text.length - after)) }, (_, index) => replaced[index] ?? usual);
  return { text, endings: [...endings.slice(0, first), ...added, ...endings.slice(first + removed)], usual };
}
