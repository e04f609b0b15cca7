// Emoji short codes such as :tada:.

const LOAD_MS = 5_000;

/** One or more short codes. Not inside a word, so that times, IPv6 addresses and a::b::c stay as they are. */
export const SHORT_CODES = /(?<![\w:<\\])(?::[\w+-]{1,64}:)+(?![\w:])/;

/** Each emoji and its codes. Without the table, short codes stay text. @type {string[][]} */
const TABLE = await fetch(new URL("emoji.json", import.meta.url), { signal: AbortSignal.timeout(LOAD_MS) })
  .then((response) => response.json()).catch(() => []);

const BY_CODE = new Map(TABLE.flatMap(([emoji, ...codes]) => codes.map((code) => [code, emoji])));

/** Replaces the known codes in a match of `SHORT_CODES`. @param {string} codes */
export const expand = (codes) => codes.replace(/:([^:]+):/g, (whole, /** @type {string} */ code) => BY_CODE.get(code) ?? whole);

/** The emoji with a code in which a word starts with `query`, best first. @param {string} query */
export function findEmoji(query) {
  const found = TABLE.flatMap(([emoji, ...codes]) => {
    const code = codes.includes(query) ? query : codes.find((one) => `_${one}`.includes(`_${query}`));
    return code ? [{ emoji, code }] : [];
  });
  return found.sort((a, b) => a.code.indexOf(query) - b.code.indexOf(query) || a.code.length - b.code.length);
}
