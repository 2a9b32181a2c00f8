// An OpenID Connect provider for tests. Usage: provider.cjs PORT CERT KEY
// Any password is accepted. The login name is also the account's only group.
const fs = require('node:fs');
const https = require('node:https');
const { pathToFileURL } = require('node:url');

const [port, cert, key] = process.argv.slice(2);

import(pathToFileURL(require.resolve('oidc-provider'))).then(({ default: Provider }) => {
  const provider = new Provider(`https://127.0.0.1:${port}`, {
    clients: [{
      client_id: 'fairlead',
      application_type: 'native',
      token_endpoint_auth_method: 'none',
      redirect_uris: ['http://127.0.0.1/callback'],
      grant_types: ['authorization_code', 'urn:ietf:params:oauth:grant-type:device_code'],
    }],
    claims: { email: ['email', 'email_verified'], groups: ['groups'] },
    conformIdTokenClaims: false,
    features: { deviceFlow: { enabled: true } },
    pkce: { required: () => true },
    findAccount: (ctx, id) => ({
      accountId: id,
      claims: () => ({ sub: id, email: `${id}@example.com`, email_verified: id !== 'unverified', groups: [id] }),
    }),
  });
  https.createServer({ cert: fs.readFileSync(cert), key: fs.readFileSync(key) }, provider.callback())
    .listen(Number(port), '127.0.0.1', () => console.log('provider is up'));
});
