// The difference between two values, word by word. So it also suits JSON on one line, and binary formats.

/** A word, a character of UTF-8, or any other byte. */
const TOKEN = /\w{1,32}|[\xc2-\xf4][\x80-\xbf]{0,3}|./gs;
/** Limit of the search, about a tenth of a second. Beyond it, all from the first change to the last one is replaced. */
const STEPS_MAX = 4_000_000;
/** Shorter stretches between two changes are equal by chance. */
const KEPT_BYTES_MIN = 4;

/**
 * @typedef {{x: number, y: number, length: number, before?: Run}} Run Equal tokens that end at these two indexes.
 * @typedef {{kept: string, removed: string, added: string}} Hunk Equal bytes, and the change that follows them.
 */

/** Returns the hunks that turn one value into another. @param {string} old @param {string} fresh */
export function diff(old, fresh) {
  const [a, b] = [old.match(TOKEN) ?? [], fresh.match(TOKEN) ?? []];
  /** @type {Hunk[]} */
  const hunks = [];
  let [x, y] = [a.length, b.length];
  for (let run = /** @type {Run | undefined} */ (lastRun(a, b)); run; run = run.before) {
    const kept = a.slice(run.x - run.length, run.x).join("");
    if (kept.length < KEPT_BYTES_MIN && run.before && hunks.length > 0) continue;
    hunks.push({ kept, removed: a.slice(run.x, x).join(""), added: b.slice(run.y, y).join("") });
    [x, y] = [run.x - run.length, run.y - run.length];
  }
  return hunks.reverse();
}

/** Returns the chain of the runs that stay, by Myers's algorithm. @param {string[]} a @param {string[]} b @returns {Run} */
function lastRun(a, b) {
  let steps = 0;
  /** @param {number} x @param {number} y @param {Run} [before] @returns {Run} */
  const follow = (x, y, before) => {
    let length = 0;
    while (x + length < a.length && a[x + length] === b[y + length]) length++;
    steps += 1 + length / 8;
    // Only the first and the last run of a chain may be empty.
    return { x: x + length, y: y + length, length, before: before?.length === 0 ? (before.before ?? before) : before };
  };
  const first = follow(0, 0);
  // All paths have the same number of edits. The index is the number of removals among them.
  for (let paths = [first]; steps < STEPS_MAX;) {
    const whole = paths.find(({ x, y }) => x >= a.length && y >= b.length);
    if (whole) return whole;
    paths = [...paths, undefined].map((adding, index) => {
      const removing = paths[index - 1];
      if (adding && (!removing || removing.x < adding.x)) return follow(adding.x, adding.y + 1, adding);
      return removing ? follow(removing.x + 1, removing.y, removing) : first;
    });
  }
  let length = 0;
  while (first.x + length < Math.min(a.length, b.length) && a.at(-1 - length) === b.at(-1 - length)) length++;
  return { x: a.length, y: b.length, length, before: first };
}
