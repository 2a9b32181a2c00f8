// Package preview has the names, the record and the rules of previews. A preview is a temporary copy of an application.
// It is itself an application, whose record lists everything that it has created and that is deleted with it.
package preview

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

const (
	// nameLength is what a preview's name is kept within, so that the names of its services have room.
	nameLength = 30
	hashBytes  = 4
	hashLength = 2 * hashBytes
)

var (
	separators = naming.LazyRegexp(`[^a-z0-9]+`)
	hashSuffix = naming.LazyRegexp(`(^|-)[0-9a-f]{8}$`)
)

// Label returns the DNS label for a branch's name, which may be any text. A short label stands for itself. Any other
// name gets a hash, as does one that looks as if it had one, so that different names have different labels.
func Label(application, branch string) string {
	room := max(nameLength-len(application)-1, hashLength)
	words := strings.Trim(separators().ReplaceAllString(strings.ToLower(branch), "-"), "-")
	isLabel := words == branch && words != ""
	if isLabel && len(words) <= room && !hashSuffix().MatchString(words) {
		return words
	}
	words = words[:min(len(words), max(room-hashLength-1, 0))]
	hash := sha256.Sum256([]byte(branch))
	return strings.TrimPrefix(fmt.Sprintf("%s-%x", strings.TrimSuffix(words, "-"), hash[:hashBytes]), "-")
}

// Name returns the name of a preview, which is also that of its application.
func Name(application, label string) string { return application + "-" + label }

// Set returns the name of the set of manifests that has the named preview's objects, and no others.
func Set(name string) string { return "preview/" + name }

// HostNames returns a preview's host names, given those of the live service. They keep their paths. A wildcard has
// no counterpart. domain may be empty.
func HostNames(live []string, label, domain string) (names []string) {
	for _, name := range live {
		host, path := naming.CutPath(name)
		first, _, _ := strings.Cut(host, ".")
		switch {
		case first == "*":
		case domain == "":
			names = append(names, label+"."+name)
		default:
			names = append(names, label+"-"+first+"."+domain+path)
		}
	}
	return names
}

// IsHostName reports whether [HostNames] can return a name with this host.
func IsHostName(host, label, domain string) bool {
	if domain == "" {
		return strings.HasPrefix(host, label+".")
	}
	first, rest, _ := strings.Cut(host, ".")
	return strings.HasPrefix(first, label+"-") && rest == domain
}

// Host returns a host name as a [Record] lists it: in lower case, and without a path.
func Host(hostName string) string {
	host, _ := naming.CutPath(hostName)
	return strings.TrimSuffix(strings.ToLower(host), ".")
}
