// Holds a two-turn conversation with the Vercel AI SDK, and prints the replies as a JSON list.
// Usage: node vercel.mjs BASE_URL API_KEY MODEL chat|responses|messages stream|json [no-store]

import { createAnthropic } from "@ai-sdk/anthropic";
import { createOpenAI } from "@ai-sdk/openai";
import { generateText, streamText } from "ai";

const [baseURL, apiKey, model, api, transport, store] = process.argv.slice(2);
const openai = createOpenAI({ baseURL, apiKey });
const provider = {
  chat: openai.chat,
  responses: openai,
  messages: createAnthropic({ baseURL, apiKey }),
}[api];
const providerOptions = store === "no-store" ? { openai: { store: false } } : undefined;

const messages = [];
const replies = [];
for (const content of ["What is the capital of France?", "And of Italy?"]) {
  messages.push({ role: "user", content });
  const request = { model: provider(model), messages, providerOptions };
  const result = transport === "stream" ? streamText(request) : await generateText(request);
  replies.push(await result.text);
  messages.push(...(await result.response).messages);
}
console.log(JSON.stringify(replies));
