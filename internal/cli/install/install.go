// Package install puts Fairlead on a server over SSH. [Inspect] describes the machine, [Request.Plan] decides whether it
// is fit and how to configure it, and [Plan.Apply] makes the changes.
package install

import (
	"archive/tar"
	"bytes"
	"context"
	_ "embed"
	"io"

	"github.com/fairlead-platform/fairlead/internal/cli/ssh"
)

//go:embed install.sh
var installScript []byte

// unpackAndRun runs the script in the archive on its standard input. An interrupted upload therefore changes nothing.
const unpackAndRun = `dir=$(mktemp -d /var/tmp/fairlead-install.XXXXXX) || exit; trap 'rm -rf "$dir"' EXIT; trap exit HUP INT TERM; ` +
	`tar -xC "$dir" && sh "$dir/install.sh" "$dir" "$0"`

// Archive returns the files that [Plan.Apply] sends. joinToken is empty unless a host is to join.
func (p Plan) Archive(packageFile []byte, joinToken string) ([]byte, error) {
	type file struct {
		name    string
		content []byte
	}
	files := []file{{"fairlead." + p.packageFormat, packageFile}}
	if p.configured {
		files = append(files, file{p.Role + ".yaml", []byte(p.config)})
	} else {
		files = append(files, file{"additions.yaml", []byte("\n" + p.config)})
	}
	if joinToken != "" {
		files = append(files, file{p.Role + ".env", []byte("FAIRLEAD_TOKEN=" + joinToken + "\n")})
	}
	files = append(files, file{"install.sh", installScript})

	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, f := range files {
		if err := w.WriteHeader(&tar.Header{Name: f.name, Mode: 0o600, Size: int64(len(f.content))}); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.content); err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return archive.Bytes(), err
}

// Apply installs the result of [Plan.Archive], and starts the role. The package manager writes to progress.
func (p Plan) Apply(ctx context.Context, server ssh.Destination, archive io.Reader, progress io.Writer) error {
	_, err := server.Run(ctx, archive, progress, "sh", "-c", unpackAndRun, p.Role)
	return err
}
