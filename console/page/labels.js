// @ts-check
// Short labels for the members on the ring.

/**
 * Returns labels of about `room` characters that tell the `names` apart. Host names differ at their
 * start, at their end or in between, so a long label shows the first part that no other name has.
 * @param {string[]} names
 * @param {number} room
 */
export function shortNames(names, room) {
  return names.map((name) => {
    if (name.length <= room + 1) return name;
    const others = names.filter((other) => other !== name);
    const shared = Math.max(0, ...others.map((other) => commonLength(name, other)));
    // The number or the word that differs stays whole, if it fits.
    const rest = /^[\p{L}\p{N}]*/u.exec(name.slice(shared))?.[0].length ?? 0;
    const end = Math.min(Math.max(shared + Math.min(Math.max(rest, 1), room), room), name.length);
    const start = end - room;
    return `${start > 0 ? "…" : ""}${name.slice(start, end)}${end < name.length ? "…" : ""}`;
  });
}

/**
 * @param {string} one
 * @param {string} other
 */
function commonLength(one, other) {
  let length = 0;
  while (length < one.length && one[length] === other[length]) length += 1;
  return length;
}
