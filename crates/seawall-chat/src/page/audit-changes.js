// Puts the changes of an audit log entry into words.

import { dateOf } from "./listing.js";
import { labelsOf } from "./permissions.js";

/** @typedef {string | number | boolean | {id: string, name?: string}[]} Value */
/** @typedef {{key: string, old_value?: Value, new_value?: Value}} Change */

/** Other keys are shown as they are. @type {Record<string, string | undefined>} */
const LABELS = {
  $add: "Added",
  $remove: "Removed",
  auto_archive_duration: "Minutes until archived",
  communication_disabled_until: "Timed out until",
  hoist: "Listed separately",
  max_age: "Lifetime in seconds",
  max_uses: "Maximum uses",
  nick: "Nickname",
  nsfw: "Age-restricted",
  parent_id: "Category",
  permission_overwrites: "Permissions set for",
  rate_limit_per_user: "Slow mode in seconds",
};

/** The words for bits that were set, and for bits that were cleared. @type {Record<string, [string, string] | undefined>} */
const BIT_SETS = { permissions: ["Granted", "Revoked"], allow: ["Allowed", "No longer allowed"], deny: ["Denied", "No longer denied"] };

/** What the entry's sentence already says about a created or deleted object. */
const IDENTIFYING = ["id", "type", "name", "code", "position"];

/** @param {Change} change @param {boolean} isUpdate @param {(id: string) => string} nameOf @returns {string[]} */
export function describeChange({ key, old_value: before, new_value: after }, isUpdate, nameOf) {
  const words = BIT_SETS[key];
  if (words) return describeBits(BigInt(`${before ?? 0}`), BigInt(`${after ?? 0}`), words);

  const label = LABELS[key] ?? key[0].toUpperCase() + key.slice(1).replace(/_id$/, "").replaceAll("_", " ");
  const show = (/** @type {Value | undefined} */ value) => describeValue(key, value, nameOf);
  if (isUpdate) return [before === undefined ? `${label}: ${show(after)}` : `${label}: ${show(before)} → ${show(after)}`];

  const value = after ?? before;
  const isSet = Array.isArray(value) ? value.length > 0 : Boolean(value);
  return isSet && !IDENTIFYING.includes(key) ? [`${label}: ${show(value)}`] : [];
}

/** @param {bigint} before @param {bigint} after @param {[string, string]} words */
function describeBits(before, after, words) {
  return [after & ~before, before & ~after].flatMap((bits, index) => bits ? `${words[index]}: ${labelsOf(bits) || "permissions without effect here"}` : []);
}

/** @param {string} key @param {Value | undefined} value @param {(id: string) => string} nameOf */
function describeValue(key, value, nameOf) {
  if (value === undefined || value === "") return "none";
  if (Array.isArray(value)) return value.map(({ id, name }) => name ?? nameOf(id)).join(", ");
  if (typeof value === "boolean") return value ? "yes" : "no";
  if (key === "communication_disabled_until") return dateOf(value);
  if (key === "color") return `#${value.toString(16).padStart(6, "0")}`;
  return key.endsWith("_id") ? nameOf(`${value}`) : `${value}`;
}
