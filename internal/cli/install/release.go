package install

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// maxPackageBytes is several times the size of a package.
const maxPackageBytes = 512 << 20

var (
	releaseVersion = regexp.MustCompile(`^v(\d+\.\d+\.\d+(?:-(?:alpha|beta|rc)\.?\d*)?)$`)
	packageName    = regexp.MustCompile(`_linux_(amd64|arm64)\.(?:deb|rpm)$`)
	packageMagic   = map[string]string{"deb": "!<arch>\n", "rpm": "\xed\xab\xee\xdb"}
)

// ReadPackage returns the contents of a package file, if it suits m.
func ReadPackage(path string, m Machine) ([]byte, error) {
	hint := fmt.Sprintf("use fairlead_VERSION_linux_%s.%s", m.Architecture, m.PackageFormat)
	if name := packageName.FindStringSubmatch(path); name != nil && name[1] != m.Architecture {
		return nil, refuse(hint, "%s is not for the server's architecture", path)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, refuse(hint, "cannot read the package: %v", err)
	}
	defer f.Close()
	content, err := io.ReadAll(io.LimitReader(f, maxPackageBytes))
	if err != nil {
		return nil, refuse(hint, "cannot read the package: %v", err)
	}
	if !bytes.HasPrefix(content, []byte(packageMagic[m.PackageFormat])) {
		return nil, refuse(hint, "%s is not a package in the format %s", path, m.PackageFormat)
	}
	return content, nil
}

// DownloadPackage returns the package of a release for m, after comparing it with the release's checksums. releases is
// the URL under which each version has a directory.
func DownloadPackage(ctx context.Context, releases, version string, m Machine) ([]byte, error) {
	number := releaseVersion.FindStringSubmatch(version)
	if number == nil {
		return nil, refuse("build one with `make release`, and name it with --package", "this is version %s, which has no published package", version)
	}
	dir := strings.TrimSuffix(releases, "/") + "/" + version + "/"
	name := fmt.Sprintf("fairlead_%s_linux_%s.%s", number[1], m.Architecture, m.PackageFormat)
	sums, err := download(ctx, dir+"SHA256SUMS")
	if err != nil {
		return nil, err
	}
	content, err := download(ctx, dir+name)
	if err != nil {
		return nil, err
	}
	if !slices.Contains(strings.Split(string(sums), "\n"), fmt.Sprintf("%x  %s", sha256.Sum256(content), name)) {
		return nil, fmt.Errorf("%s does not match the release's SHA256SUMS; nothing was changed", name)
	}
	return content, nil
}

func download(ctx context.Context, url string) ([]byte, error) {
	failed := func(cause any) error {
		return errcode.New(errcode.Unavailable, "download the package yourself, and name it with --package",
			"cannot download %s: %v; nothing was changed", url, cause)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, failed(err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, failed(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, failed(resp.Status)
	}
	content, err := io.ReadAll(io.LimitReader(resp.Body, maxPackageBytes))
	if err != nil {
		return nil, failed(err)
	}
	return content, nil
}
