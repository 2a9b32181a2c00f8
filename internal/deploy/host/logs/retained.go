package logs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// Limits on retained logs. Together they use at most 64 MiB on a host.
const (
	maxRetainedBytes      = 256 << 10
	maxRetainedPerService = 16
	maxRetainedPerHost    = 256
)

// Retained is a directory with the last output of instances of failed revisions. Files are
// named INSTANCE_SERVICE_REVISION_UID; instance IDs sort by start time. INSTANCE.token holds the
// assignment token, without which the control plane rejects the output.
type Retained string

func (dir Retained) tokenPath(instance string) string {
	return filepath.Join(string(dir), instance+".token")
}

// Add saves the last output of an exited instance, so that it can be read after cleanup.
func (dir Retained) Add(in Source) error {
	var text []byte
	for _, path := range []string{in.File.rotatedPath(), in.File.Path} {
		part, _, err := readEnd(path, maxRetainedBytes)
		if err != nil {
			return err
		}
		text = append(text, part...)
	}
	if len(text) == 0 {
		return nil
	}
	name := strings.Join([]string{in.ID, in.Service, in.Revision, in.RevisionUID}, "_")
	if !statedir.SafeName.MatchString(name) {
		return fmt.Errorf("invalid file name %q", name)
	}
	if err := os.MkdirAll(string(dir), 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(dir.tokenPath(in.ID), []byte(in.Token), 0o600); err != nil {
		return err
	}
	text = text[max(len(text)-maxRetainedBytes, 0):]
	return errors.Join(os.WriteFile(filepath.Join(string(dir), name), text, 0o600), dir.prune())
}

// list returns the saved logs, one per instance, oldest first.
func (dir Retained) list() ([]Source, error) {
	entries, err := os.ReadDir(string(dir))
	var out []Source
	for _, e := range entries {
		if f := strings.Split(e.Name(), "_"); len(f) == 4 {
			token, _ := os.ReadFile(dir.tokenPath(f[0])) // without it, the log must still be pruned
			out = append(out, Source{
				ID: f[0], Service: f[1], Revision: f[2], RevisionUID: f[3], Token: string(token),
				File: &File{Path: filepath.Join(string(dir), e.Name())},
			})
		}
	}
	return out, fsutil.IgnoreNotExist(err)
}

// prune deletes the oldest logs beyond the per-service and per-host limits.
func (dir Retained) prune() error {
	all, err := dir.list()
	total, perService := 0, map[string]int{}
	for _, in := range slices.Backward(all) {
		name := in.Service
		if total == maxRetainedPerHost || perService[name] == maxRetainedPerService {
			err = errors.Join(err, in.File.Remove(), fsutil.IgnoreNotExist(os.Remove(dir.tokenPath(in.ID))))
			continue
		}
		total++
		perService[name]++
	}
	return err
}
