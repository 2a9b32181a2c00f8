// Package earlierlogs knows where hosts of release 0.1 and before kept the logs of instances. Unlike the other steps of
// a migration, it serves a running host: the shims of such a release outlive the upgrade, and logs are redacted with
// secrets that only the host has.
package earlierlogs

import (
	"bytes"
	"cmp"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

const (
	rotatedExt     = ".1"
	predecessorExt = ".previous"
	exitNote       = "[fairlead] previous process exited: "

	failedDir = "failed-logs" // INSTANCE_SERVICE_REVISION_UID and INSTANCE.token
	taskDir   = "task-logs"   // INSTANCE.json, INSTANCE.log and INSTANCE.log.1
)

// Log is the complete output of a process that has exited.
type Log struct {
	ID, Service, Revision, RevisionUID string
	// Token is the host's proof that it could run the instance.
	Token          string
	Failed, IsTask bool
	Task, Attempt  int

	parts []string // the files that may have its lines, oldest first
}

// Rotated returns the only rotated file of the log at path. An earlier shim overwrites it at each rotation.
func Rotated(path string) string { return path + rotatedExt }

// Predecessor returns, without a description, the end of the log of the failed process that the instance whose log
// is at path has replaced. It may be empty, and is not redacted.
func Predecessor(path string) Log { return Log{Failed: true, parts: []string{path + predecessorExt}} }

// Archived returns the logs of removed instances in a host's state directory. They cannot be redacted any more.
func Archived(stateDir string) (all []Log, _ error) {
	for dir, describe := range map[string]func(string) (Log, bool){failedDir: failedLog, taskDir: taskLog} {
		entries, err := os.ReadDir(filepath.Join(stateDir, dir))
		if fsutil.IgnoreNotExist(err) != nil {
			return nil, err
		}
		for _, e := range entries {
			if l, ok := describe(filepath.Join(stateDir, dir, e.Name())); ok {
				all = append(all, l)
			}
		}
	}
	return all, nil
}

// RemoveArchives deletes all that [Archived] reads.
func RemoveArchives(stateDir string) (failure error) {
	for _, name := range []string{failedDir, taskDir} {
		failure = cmp.Or(failure, removeIfPresent(filepath.Join(stateDir, name)))
	}
	return failure
}

// removeIfPresent succeeds for an absent file even on a read-only disk.
func removeIfPresent(path string) error {
	if _, err := os.Lstat(path); err != nil {
		return fsutil.IgnoreNotExist(err)
	}
	return os.RemoveAll(path)
}

func failedLog(path string) (_ Log, ok bool) {
	f := strings.Split(filepath.Base(path), "_")
	if len(f) != 4 {
		return Log{}, false
	}
	token, _ := os.ReadFile(filepath.Join(filepath.Dir(path), f[0]+".token")) // without it, the leader drops the lines
	return Log{ID: f[0], Service: f[1], Revision: f[2], RevisionUID: f[3], Token: string(token), Failed: true, parts: []string{path}}, true
}

func taskLog(path string) (l Log, ok bool) {
	base, isRecord := strings.CutSuffix(path, ".json")
	if !isRecord {
		return Log{}, false
	}
	content, _ := os.ReadFile(path) // an unreadable record is invalid
	if json.Unmarshal(content, &l) != nil || l.ID != filepath.Base(base) {
		return Log{}, false
	}
	l.parts = []string{Rotated(base + ".log"), base + ".log"}
	return l, true
}

// Read returns the log's lines, each a time, a space and a text, and the exit status if the log ends with one.
func (l Log) Read() (lines []byte, exit string, _ error) {
	for _, path := range l.parts {
		content, err := os.ReadFile(path)
		if fsutil.IgnoreNotExist(err) != nil {
			return nil, "", err
		}
		lines = append(lines, content...)
	}
	trimmed := bytes.TrimSuffix(lines, []byte{'\n'})
	last := bytes.LastIndexByte(trimmed, '\n') + 1
	_, text, _ := bytes.Cut(trimmed[last:], []byte{' '})
	if status, found := bytes.CutPrefix(text, []byte(exitNote)); found {
		return lines[:last], string(status), nil
	}
	return lines, "", nil
}

// Remove deletes the log's lines.
func (l Log) Remove() (failure error) {
	for _, path := range l.parts {
		failure = cmp.Or(failure, removeIfPresent(path))
	}
	return failure
}
