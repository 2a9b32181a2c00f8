package rescue

import (
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
)

// Path names requests that are alike, as in "GET /orders/*/items". It can be shown and stored, because it has only
// those segments that look like words of a program, rather than identifiers.
type Path string

// otherPaths stands for those that have no record of their own.
const otherPaths Path = "a request"

// PathOf returns the name for a request's method and path.
func PathOf(method, urlPath string) Path {
	return Path(requests.Method(method) + " " + requests.Pattern(urlPath))
}

var (
	assetTypes = strings.Fields(".js .mjs .css .wasm .woff .woff2 .ttf .svg .png .jpg .jpeg .gif .webp .avif .ico")
	// hashSuffix captures the end of a file's stem if that could be a hash: in hexadecimal, or eight characters in
	// base32 or base64.
	hashSuffix = naming.LazyRegexp(`(?:^|[.-])([0-9a-f]{8,64}|[\w-]{8})$`)
	// plainName matches what people call a file: words, in lower or camel case.
	plainName = naming.LazyRegexp(`^[A-Z]?[a-z_-]+(?:[A-Z][a-z]{2,})*$`)
)

// IsHashedAsset reports whether a request reads a file that a bundler has named after its content. Such a name means
// the same file in every revision. Any other file that a release has removed must stay removed.
func IsHashedAsset(method, urlPath string) bool {
	if method != http.MethodGet && method != http.MethodHead || strings.Contains(urlPath, "/..") {
		return false
	}
	if strings.Contains(urlPath, "/_next/static/") { // some of these have the hash in a directory's name
		return true
	}
	name := strings.TrimSuffix(path.Base(urlPath), ".map")
	extension := path.Ext(name)
	if !slices.Contains(assetTypes, extension) {
		return false
	}
	stem := strings.TrimSuffix(strings.TrimSuffix(name, extension), ".chunk")
	match := hashSuffix().FindStringSubmatch(stem)
	if match == nil {
		return false
	}
	isCode := strings.HasSuffix(extension, "js") || extension == ".css"
	if strings.Trim(match[1], "0123456789-_") == "" { // an image with such a name is a dated upload
		return isCode
	}
	isWholeName := match[1] == stem && len(stem) == 8
	return !isWholeName && !plainName().MatchString(match[1])
}
