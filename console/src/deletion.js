// Says what a change of a topic would delete, as the command line does (src/command/topic/confirmation.rs).

import { path, request } from "./api.js";
import * as format from "./format.js";

const NAMED_GROUPS_MAX = 5;

/** Returns the warning for `change`, which is a body of `messages:preview-deletion`, or null if it deletes nothing. */
export async function describeLoss(topic, change) {
  const preview = await request("POST", path`v1/topics/${topic}/messages:preview-deletion`, { body: change });
  const { messages, bytes, unavailable_partitions: unavailable, groups, has_unknown_groups: hasUnknown } = preview;
  if (!messages && !unavailable) return null;
  const unnamed = groups.length - NAMED_GROUPS_MAX;
  const behind = ({ group, messages }) => `Group ${format.clip(group, 80)} has not processed ${format.count(messages)} of them.`;
  const sentences = [
    `This permanently deletes up to ${format.plural(messages, "message")} (${format.bytes(bytes)}).`,
    unavailable > 0 && `That omits ${format.plural(unavailable, "unavailable partition")}.`,
    ...groups.slice(0, NAMED_GROUPS_MAX).map(behind),
    unnamed > 0 && `The same holds for ${format.plural(unnamed, "more group")}.`,
    hasUnknown && "Not all groups could be checked.",
    !hasUnknown && !unavailable && groups.length === 0 && "No group has any of them left to process.",
  ];
  return sentences.filter(Boolean).join(" ");
}
