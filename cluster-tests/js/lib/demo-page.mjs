// What a user does on the demo page.

import { isDeepStrictEqual } from "node:util";
import { until } from "./until.mjs";

/** Opens the page and waits until the user is in the room. Errors of its script are kept in `page.errors`. */
export async function visit(context, url, { name, room = "lobby", team = "red" }) {
  const page = Object.assign(await context.newPage(), { name, errors: [] });
  await page.addInitScript((stored) => Object.assign(sessionStorage, stored), { name, team });
  page.on("pageerror", (error) => page.errors.push(error.message));
  await page.goto(new URL(`/?room=${encodeURIComponent(room)}`, url).href);
  await page.locator("li.note", { hasText: `You are ${name} in ${room}` }).waitFor();
  return page;
}

/** `to` is `room`, a team, or `user` with the name in `user`. */
export async function say(page, to, text, user) {
  await page.selectOption("#to", to);
  if (user) await page.fill("#user", user);
  await page.fill("#text", text);
  await page.press("#text", "Enter");
}

export function message(page, text) {
  return page.locator("#messages li:not(.note)", { hasText: text });
}

/** Waits until the page has a current list with exactly these users, and shows their number. */
export function showsOnline(page, names) {
  const shown = () => page.locator("#count, #online:not(.stale) li").allTextContents();
  return until(`${page.name} to show ${names}`, async () => isDeepStrictEqual(await shown(), [String(names.length), ...names]), shown);
}
