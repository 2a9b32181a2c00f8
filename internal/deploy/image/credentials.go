package image

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

const credentialsHint = "set the pull secret with `fairlead secret set-registry`"

// Credentials is the content of a Docker config.json file. If it is nil, access is anonymous
// unless the registry is in [Client.SharedLogins].
type Credentials []byte

// dockerConfig omits credential helpers, so that a secret cannot make this process run a program.
type dockerConfig struct {
	Auths map[string]authn.AuthConfig `json:"auths"`
}

// CheckRegistry returns [errcode.Invalid] unless server is a registry's HOST[:PORT].
func CheckRegistry(server string) error {
	if registryName(server) == "" || strings.Contains(server, "/") {
		return errcode.New(errcode.Invalid, "", "invalid registry %q: use HOST[:PORT], such as ghcr.io", server)
	}
	return nil
}

// NewCredentials returns the credentials for one account on a registry.
func NewCredentials(server, username, password string) (Credentials, error) {
	if registryName(server) == "" {
		return nil, errcode.New(errcode.Invalid, "use HOST[:PORT], e.g. ghcr.io", "invalid registry %q", server)
	}
	return json.Marshal(dockerConfig{Auths: map[string]authn.AuthConfig{server: {Username: username, Password: password}}})
}

func (c Credentials) authenticator(ctx context.Context, repo name.Repository, sharedLogins []string) (authn.Authenticator, error) {
	if c == nil {
		if !slices.ContainsFunc(sharedLogins, func(server string) bool { return registryName(server) == repo.RegistryStr() }) {
			return authn.Anonymous, nil
		}
		auth, err := authn.Resolve(ctx, authn.DefaultKeychain, repo)
		if err != nil {
			return nil, errcode.New(errcode.Invalid, credentialsHint, "cannot read the Docker configuration: %w", err)
		}
		return auth, nil
	}
	var config dockerConfig
	if json.Unmarshal(c, &config) != nil { // the error could quote the secret
		return nil, errcode.New(errcode.Invalid, credentialsHint, "the pull secret is not in Docker's config.json format")
	}
	for _, server := range slices.Sorted(maps.Keys(config.Auths)) {
		if registryName(server) == repo.RegistryStr() {
			return authn.FromConfig(config.Auths[server]), nil
		}
	}
	return authn.Anonymous, nil
}

// registryName returns the canonical HOST[:PORT] of a server, which may be written as a URL. It returns
// "" if the server is invalid.
func registryName(server string) string {
	host, _, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(server, "https://"), "http://"), "/")
	registry, err := name.NewRegistry(host, name.StrictValidation)
	if err != nil {
		return ""
	}
	return registry.RegistryStr()
}
