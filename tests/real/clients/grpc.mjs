// Makes one call with @grpc/grpc-js, and prints its first response as JSON.
//
//     node grpc.mjs PROTO_DIRECTORY CA_FILE ADDRESS SERVICE/METHOD REQUEST_JSON TOKEN_BASE64

import { readFileSync } from "node:fs";
import grpc from "@grpc/grpc-js";
import loader from "@grpc/proto-loader";

const [protos, caFile, address, path, json, token] = process.argv.slice(2);
const [service, method] = path.split("/");
const options = { includeDirs: [protos], longs: String, bytes: String };
const definition = loader.loadSync("tallystick_proto/v1/changes.proto", options);
const Client = grpc.loadPackageDefinition(definition).tallystick.v1[service];
const client = new Client(address, grpc.credentials.createSsl(readFileSync(caFile)));
const metadata = new grpc.Metadata();
metadata.set("tallystick-read-bin", Buffer.from(token, "base64"));

function finish(error, response) {
  console.log(error ? error.message : JSON.stringify(response));
  process.exit(error ? 1 : 0);
}

const request = JSON.parse(json);
const { requestStream, responseStream } = client[method];
if (responseStream) {
  const call = requestStream ? client[method](metadata) : client[method](request, metadata);
  call.on("data", (response) => finish(null, response)).on("error", finish);
  if (requestStream) call.write(request);
} else {
  client[method](request, metadata, finish);
}
