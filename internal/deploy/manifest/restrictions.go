package manifest

import (
	"regexp"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Any controller can define a label or annotation that restricts access, so those without a keyRule
// are judged by their wording.
var (
	// restrictiveKey matches the keys of platforms and ingress controllers that restrict access.
	restrictiveKey = regexp.MustCompile(`(?i)(knative\.dev|run\.googleapis\.com)/.*` +
		`(visib|ingress|internal|private|cluster-?local|auth|iam|iap|invoker|encrypt|extension-service)` +
		`|(ingress\.kubernetes|router\.openshift)\.io/(auth-|.*(white|allow|deny)list)` +
		`|\.security\.(alpha|beta)\.kubernetes\.io/`)
	// extensionKey matches the keys whose values list the extensions that a proxy applies.
	extensionKey = regexp.MustCompile(`(?i)/.*(plugins|middlewares|snippets?)$`)
	accessWord   = regexp.MustCompile(`(?i)visib|ingress|internal|private|cluster.?local|restrict|source.?range` +
		`|auth($|[^o]|ori[sz])|(white|black|allow|deny|block).?list|oidc|jwt|saml|mtls|api.?key|invoker` +
		`|(^|[^a-z])(acl|iam|iap|sso)($|[^a-z])|/protocols$|ssl.?redirect`)
	// privateClass matches the names of ingress classes that are not public.
	privateClass = regexp.MustCompile(`(?i)intern|intranet|private|local|vpn|restrict`)
	// opennessWord matches the names that restrict access when they are turned off.
	opennessWord = regexp.MustCompile(`(?i)public|expos|external|anonymous|unauth|disable|skip|access|allow`)
	// descriptiveKey matches the keys whose values merely name or describe a service.
	descriptiveKey = regexp.MustCompile(`^(app\.kubernetes\.io/.*|app|name|service|component|team|description)$`)
)

// isReserved reports whether key is in Fairlead's domain, but has no meaning.
func isReserved(key string) bool {
	return key != namespaceLabel && strings.Contains("."+strings.ToLower(key), ".fairlead.dev/")
}

// isUnknownReserved is like isReserved, except for the keys that Fairlead itself stores, and therefore exports.
func isUnknownReserved(key string) bool {
	if !isReserved(key) {
		return false
	}
	rule, _ := findRule(key)
	return rule == nil
}

// correctDomain returns key in Fairlead's domain if its own domain is a near miss of that, or else "".
func correctDomain(key string) string {
	const own = "fairlead.dev"
	domain, name, qualified := strings.Cut(key, "/")
	isNear := naming.Closest(domain, []string{own}) != "" || hasWord("fairlead fairlead.io", domain)
	if !qualified || !isNear || domain == own || isReserved(key) {
		return ""
	}
	return own + "/" + name
}

// checkKeyDomain refuses a key of the map at parent if it is a label or annotation that misspells Fairlead's domain.
func (r *report) checkKeyDomain(parent, key string) {
	isMetadata := strings.HasSuffix(parent, "metadata.labels") || strings.HasSuffix(parent, "metadata.annotations")
	if meant := correctDomain(key); isMetadata && meant != "" {
		r.add(UnknownField, elementPath(parent, key), "unknown key; did you mean %s?", meant)
	}
}

// isRestriction reports whether a label or annotation almost certainly restricts access.
func isRestriction(key, value string) bool {
	_, name, _ := strings.Cut(key, "/") // controllers use keys with a domain
	value = strings.ToLower(punctuation.Replace(value))
	turnedOn := hasWord("true enabled required strict private", value) || strings.HasPrefix(value, "internal")
	return restrictiveKey.MatchString(key) || value == "clusterlocal" ||
		turnedOn && accessWord.MatchString(name) && !opennessWord.MatchString(name) ||
		extensionKey.MatchString(key) && accessWord.MatchString(value)
}

// mayBeRestriction reports whether the name or value of a label or annotation suggests access control.
func mayBeRestriction(key, value string) bool {
	return accessWord.MatchString(key) || opennessWord.MatchString(key) || extensionKey.MatchString(key) ||
		accessWord.MatchString(value) && !descriptiveKey.MatchString(key)
}
