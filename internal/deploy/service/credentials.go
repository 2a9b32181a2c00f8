package service

import (
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

var (
	credentialName = naming.LazyRegexp(`(?i)PASS|(_|\w)PWD|_PW$|SECRET|TOKEN|KEY|CREDENTIAL|SALT|PEPPER|PRIVATE|AUTH(ORIZATION)?$|_DSN|WEBHOOK|LICENSE|COOKIE$`)
	// credentialValue matches a URL with a user or a query, a connection string with a password, and a private key.
	credentialValue = naming.LazyRegexp(`(?i)://[^/\s]*@|://\S*\?\S*=|\w:\S+@tcp\(|(password|pwd|secret|token)"?\s*[=:]|PRIVATE KEY`)
)

// IsCredential guesses whether a variable's value must be kept from those who may only view the service.
func IsCredential(name, value string) bool {
	harmless := slices.Contains([]string{"", "true", "false"}, strings.ToLower(value)) || strings.HasSuffix(name, "_FILE")
	return !harmless && credentialName().MatchString(name) || HasCredential(value)
}

// HasCredential guesses whether text, such as an argument or a line of a configuration file, contains a credential.
func HasCredential(text string) bool { return credentialValue().MatchString(text) }
