// Signs in with a bearer token of the tenant admin `alice`.

import assert from "node:assert/strict";
import { input, run } from "./browser.mjs";

await run(async ({ page, open, follow, see, click, fill }) => {
  await open("");
  await page.getByLabel("Method").selectOption("token");
  await fill("Token", input.token.slice(0, -8));
  await click("Sign in");
  await page.getByRole("alert").waitFor();
  await fill("Token", ` ${input.token} `);
  await click("Sign in");
  await see("admin in shop");
  await page.reload();
  await follow("Topics");
  await see("orders");
  await click("Sign out");
  await see("Sign in to corelog");
  assert.equal(await page.evaluate(() => sessionStorage.length + localStorage.length), 0);
});
