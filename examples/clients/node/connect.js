// Connects to a cluster of `ostraka init`: node connect.js https://db1.example.com:2379 cluster/shop

import { readFileSync } from "node:fs";
import { Etcd3 } from "etcd3";

const [endpoints, folder] = process.argv.slice(2);

const client = new Etcd3({
  hosts: endpoints.split(","),
  credentials: {
    rootCertificate: readFileSync(`${folder}/ca.crt`),
    certChain: readFileSync(`${folder}/client.crt`),
    privateKey: readFileSync(`${folder}/client.key`),
  },
});

await client.put("/shop/node").value("hello from Node");
console.log(await client.get("/shop/node").string());
client.close();
