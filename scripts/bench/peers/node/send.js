// The HTTP client of the jobs. It needs less CPU time than Node's fetch.
'use strict';
const http = require('http');
const https = require('https');

const agents = { http: new http.Agent({ keepAlive: true }), https: new https.Agent({ keepAlive: true }) };

/** Sends a request, checks the status, and reads the body of the answer. */
function send({ url, method = 'GET', headers = [], body }) {
  const [client, agent] = url.startsWith('https:') ? [https, agents.https] : [http, agents.http];
  return new Promise((resolve, reject) => {
    const request = client.request(url, { method, headers: Object.fromEntries(headers), agent }, (response) => {
      let text = '';
      response.setEncoding('utf8').on('data', (more) => (text += more));
      response.on('error', reject);
      response.on('end', () => (response.statusCode === 200 ? resolve(text) : reject(new Error(`status ${response.statusCode}`))));
    });
    request.on('error', reject).end(body);
  });
}

module.exports = send;
