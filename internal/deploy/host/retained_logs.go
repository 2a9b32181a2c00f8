package host

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// Limits on retained logs. Together they use at most 64 MiB on a host.
const (
	maxRetainedBytes      = 256 << 10
	maxRetainedPerService = 16
	maxRetainedPerHost    = 256
)

// retainedLogs is a directory with the last output of instances of failed revisions. Files are
// named INSTANCE_SERVICE_REVISION_UID; instance IDs sort by start time. INSTANCE.token holds the
// assignment token, without which the control plane rejects the output.
type retainedLogs string

func (h *Host) retainedLogs() retainedLogs { return retainedLogs(h.folder.path("failed-logs")) }

func (dir retainedLogs) tokenPath(instance string) string {
	return filepath.Join(string(dir), instance+".token")
}

// add saves the end of an exited instance's log, which includes that of the process before it.
func (dir retainedLogs) add(in *instance) error {
	var text []byte
	for _, path := range []string{in.journal.older(), in.journal.path} {
		part, _, err := readEnd(path, maxRetainedBytes)
		if err != nil {
			return err
		}
		text = append(text, part...)
	}
	if len(text) == 0 {
		return nil
	}
	a := in.rec.Assignment
	name := strings.Join([]string{in.rec.ID, a.Service, a.Revision, a.Minted}, "_")
	if !safeName.MatchString(name) {
		return fmt.Errorf("invalid file name %q", name)
	}
	if err := os.MkdirAll(string(dir), 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(dir.tokenPath(in.rec.ID), []byte(in.token()), 0o600); err != nil {
		return err
	}
	text = text[max(len(text)-maxRetainedBytes, 0):]
	return errors.Join(os.WriteFile(filepath.Join(string(dir), name), text, 0o600), dir.prune())
}

// list returns the retained instances, oldest first. Only their identity and log are set.
func (dir retainedLogs) list() ([]*instance, error) {
	entries, err := os.ReadDir(string(dir))
	var out []*instance
	for _, e := range entries {
		if f := strings.Split(e.Name(), "_"); len(f) == 4 {
			token, _ := os.ReadFile(dir.tokenPath(f[0])) // without it, the log must still be pruned
			a := service.Assignment{Service: f[1], Revision: f[2], Minted: f[3], Token: string(token)}
			out = append(out, &instance{
				rec:     record{ID: f[0], Assignment: a},
				journal: &journal{path: filepath.Join(string(dir), e.Name())},
			})
		}
	}
	return out, ignoreMissing(err)
}

func (dir retainedLogs) prune() error {
	all, err := dir.list()
	total, perService := 0, map[string]int{}
	for _, in := range slices.Backward(all) {
		name := in.rec.Assignment.Service
		if total == maxRetainedPerHost || perService[name] == maxRetainedPerService {
			err = errors.Join(err, in.journal.remove(), ignoreMissing(os.Remove(dir.tokenPath(in.rec.ID))))
			continue
		}
		total++
		perService[name]++
	}
	return err
}
