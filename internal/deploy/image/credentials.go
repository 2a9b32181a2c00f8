package image

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"regexp"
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

// ecrHost matches the private registries of Amazon ECR.
var ecrHost = regexp.MustCompile(`^\d{12}\.dkr[.-]ecr[.-]`)

// TokenAdvice says how the passwords of a registry, given as HOST[:PORT], come to fail. It is empty for most.
func TokenAdvice(registry string) string {
	switch {
	case ecrHost.MatchString(registry):
		return "ECR's passwords expire after 12 hours: set the secret again more often than that, " +
			"or install docker-credential-ecr-login on the machines and use --share-registry-login"
	case registry == "ghcr.io":
		return "ghcr.io needs a classic personal access token with read:packages: " +
			"it refuses fine-grained tokens, and a workflow's GITHUB_TOKEN expires when its job ends"
	}
	return ""
}

// deniedHint advises on a request that a registry has denied. req may be nil.
func deniedHint(req *http.Request) string {
	const hint = "--pull-secret must name a secret with this registry's address and a valid password; " +
		"create or correct it with `fairlead secret set-registry NAME`; "
	var advice string
	if req != nil {
		advice = TokenAdvice(req.URL.Host)
	}
	return hint + cmp.Or(advice, "a machine's own login needs --share-registry-login")
}

// Expires reports whether a password is of a kind that its registry accepts for only hours. A deploy succeeds with
// one, and a pull for a later rollback or a new host fails.
func Expires(registry, password string) bool {
	return ecrHost.MatchString(registry) || registry == "ghcr.io" && strings.HasPrefix(password, "ghs_")
}
