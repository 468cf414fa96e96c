// A question says what would be lost, and no repeated key or click answers it.

import assert from "node:assert/strict";
import { run, until } from "./browser.mjs";

await run(async ({ page, api, open, follow, see, click, fill, button, dialog, submit, deadLetter }) => {
  const changes = [];
  page.on("request", (request) => {
    const isPreview = request.url().endsWith(":preview") || request.postDataJSON()?.dry_run;
    if (request.method() !== "GET" && !isPreview) changes.push(`${request.method()} ${request.url()}`);
  });
  /** Presses Enter, and checks that the dialog is still there and has sent no change. */
  async function assertEnterIsNoAnswer(verb) {
    changes.length = 0;
    await page.keyboard.press("Enter");
    await page.keyboard.press("Enter");
    await api("GET", "whoami");
    await button(verb, dialog).waitFor();
    assert.deepEqual(changes, []);
  }
  const settings = async (topic) => (await api("GET", `topics/${topic}`)).settings;

  await api("POST", "topics", { name: "orders", partitions: 2 });
  await api("POST", "topics/orders/messages:publish", { messages: [{ payload: "unread" }] });
  const shortened = { settings: { "retention.ms": "1000" } };
  await until("an old message", async () => (await api("POST", "topics/orders/messages:preview-deletion", shortened)).warning);
  await open("topic", { topic: "orders", tab: "settings" });
  await click("Change retention.ms");
  await fill("Value", "1s");
  await page.keyboard.press("Enter");
  await see("deletes up to 1 message", dialog);
  await assertEnterIsNoAnswer("Save and delete messages");
  assert.equal((await settings("orders"))["retention.ms"], undefined);
  await fill("Type the name to confirm", "orders");
  await submit("Save and delete messages");
  assert.equal((await settings("orders"))["retention.ms"], "1000");

  await open("tenant", { tenant: "default" });
  await see(/^2$/, page.getByRole("row").filter({ has: button("Change partitions") }));
  await click("Change partitions");
  await fill("Value", "1");
  await page.keyboard.press("Enter");
  await see("already uses 2", dialog);
  await assertEnterIsNoAnswer("Save anyway");
  assert.equal(await dialog.locator(".danger").count(), 0);
  await button("Save anyway").dispatchEvent("click", { detail: 2 });
  await assertEnterIsNoAnswer("Save anyway");
  await submit("Save anyway");
  assert.deepEqual(await api("GET", "tenants/default/quotas"), { partitions: 1 });
  await api("PATCH", "tenants/default/quotas", { partitions: null });

  await api("POST", "topics", { name: "jobs", partitions: 1, settings: { "corelog.order": "key" } });
  await api("POST", "topics/jobs/messages:publish", { messages: ["a", "b"].map((message_key) => ({ message_key, payload: "x" })) });
  await deadLetter("workers", "jobs", 2);
  await open("group", { group: "workers", tab: "dead-letters" });
  await click("Skip matching…");
  await fill("Key starts with", "a");
  await see("1 paused key", dialog);
  await assertEnterIsNoAnswer("Skip messages");
  await click("Cancel", dialog);

  // Nothing can be confirmed before its consequences are shown.
  const answer = Promise.withResolvers();
  await page.route("**/changes:preview", (route) => answer.promise.then(() => route.continue()));
  await click("Delete group…");
  await see("Loading", dialog);
  assert(await button("Delete group", dialog).isDisabled());
  answer.resolve();
  await see("gives up 2 dead letters", dialog);
  await click("Cancel", dialog);

  await follow("Reset offsets");
  await page.getByLabel("Reset to").selectOption("latest");
  await click("Preview");
  await click("Reset offsets…");
  await see("the keys of 2 dead letters", dialog);
  await click("Cancel", dialog);

  // A longer retention keeps the wait for groups. The other changes delete no message now, but each ends the wait.
  const ending = "no longer waits for the messages that groups have not finished";
  await open("topic", { topic: "jobs", tab: "settings" });
  await click("Change retention.ms");
  await fill("Value", "7d");
  await submit("Save");
  await see("7d");
  await click("Change corelog.retention.wait");
  await dialog.getByRole("combobox").selectOption("false");
  await click("Save");
  await see(ending, dialog);
  assert.equal((await settings("jobs"))["corelog.retention.wait"], "true");
  await api("POST", "topics", { name: "logs", partitions: 1 });
  await open("topic", { topic: "logs", tab: "settings" });
  await click("Change retention.ms");
  await fill("Value", "12h");
  await click("Save");
  await see(ending, dialog);
  await submit("Save anyway");
  assert.equal((await settings("logs"))["retention.ms"], "43200000");
});
