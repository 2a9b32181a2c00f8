package preview

import (
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// These are lengths of credentials.
const (
	minEmbedded    = 8  // from which one inside another secret is no coincidence
	minDistinctive = 12 // the same, for any setting
)

// MinUnguessable is the length of a credential from which confirming a guess reveals nothing.
const MinUnguessable = 20

// Credentials maps the live application's credentials to the names of their secrets.
type Credentials map[string]string

// Add takes a value of a live secret.
func (c Credentials) Add(secret, value string) {
	for _, credential := range credentialsOf(value) {
		c[credential] = secret
	}
}

// AddHidden is like Add, for a secret that the preview's author may not read. A refusal confirms a guess, so it takes
// only what cannot be guessed.
func (c Credentials) AddHidden(value string) {
	if secret := secretPartOf(value); len(secret) >= MinUnguessable {
		c[secret] = "that you may not read"
	}
}

// IsGuessable reports whether a value with the given name looks like a credential, and is shorter than [MinUnguessable].
func IsGuessable(name, value string) bool {
	return workload.IsCredential(name, value) && len(secretPartOf(value)) < MinUnguessable
}

// secretPartOf returns the password of a URL that has one, and otherwise the whole value.
func secretPartOf(value string) string {
	credentials := credentialsOf(value)
	if len(credentials) == 0 {
		return ""
	}
	return credentials[len(credentials)-1]
}

// Distinctive returns the credentials that no ordinary setting contains by chance.
func (c Credentials) Distinctive() Credentials {
	out := maps.Clone(c)
	maps.DeleteFunc(out, func(credential, _ string) bool { return len(credential) < minDistinctive })
	return out
}

// Allow removes the credentials of a value that the preview may have anyway.
func (c Credentials) Allow(value string) {
	for _, credential := range credentialsOf(value) {
		delete(c, credential)
	}
}

// FindIn returns the secret of a credential that value reveals.
func (c Credentials) FindIn(value string) (secret string, found bool) {
	own := credentialsOf(value)
	for _, live := range slices.Sorted(maps.Keys(c)) {
		isEmbedded := len(live) >= minEmbedded && strings.Contains(value, live)
		if isEmbedded || slices.Contains(own, live) {
			return c[live], true
		}
	}
	return "", false
}

// credentialsOf returns a value, and its password if it is a URL.
func credentialsOf(value string) []string {
	credentials := []string{value}
	if u, err := url.Parse(value); err == nil {
		password, _ := u.User.Password()
		credentials = append(credentials, password)
	}
	return slices.DeleteFunc(credentials, func(s string) bool { return s == "" })
}
