package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// By default, Redis and its forks write to disk only every so often, so a copy of their files would lack up to an hour of
// acknowledged writes. A backup therefore first asks each such server to save.

const (
	redisPollInterval = 100 * time.Millisecond
	redisHint         = "if it has a password, set that as the variable REDISCLI_AUTH; or run it with --appendonly yes"
)

var redisPrograms = []string{"redis-server", "valkey-server", "keydb-server"}

// redisServer is a running server that keeps snapshots in a volume, and no log of its writes.
type redisServer struct {
	inst      *instance
	container string // a sidecar's name, or empty
	port      string
}

// saveRedis makes the volume's Redis servers write their data to it. It returns why one has not, or "".
func (b volumeBackup) saveRedis(ctx context.Context, volume string) (failure string) {
	ctx, cancel := context.WithTimeout(ctx, maxCommandSilence)
	defer cancel()
	for _, server := range b.redisServersOf(volume) {
		if err := server.save(ctx); err != nil {
			err = errcode.New(errcode.NeedsOperator, redisHint, "Redis has not saved its recent writes: %s", server.inst.redactor.Redact(err.Error()))
			failure = describeFailure(server.inst, err)
		}
	}
	return failure
}

func (b volumeBackup) redisServersOf(volume string) (servers []redisServer) {
	for _, inst := range b.runningWriters(volume) {
		pids, _ := inst.proc.Processes()
		for _, pid := range pids {
			proc := fmt.Sprintf("/proc/%d", pid)
			if isRedis(proc) && worksIn(proc, b.store.Path(volume)) && !hasAppendOnlyFile(proc) {
				servers = append(servers, redisServer{inst, writingContainer(inst.rec.Assignment.Template, volume), redisPort(proc)})
			}
		}
	}
	return slices.Compact(servers) // a server that is saving has a child
}

func (b volumeBackup) runningWriters(volume string) (writers []*instance) {
	b.table.mu.Lock()
	defer b.table.mu.Unlock()
	for _, inst := range b.table.instances {
		if inst.running() && !inst.stopping && inst.rec.Assignment.Template.Writes(volume) {
			writers = append(writers, inst)
		}
	}
	return writers
}

// writingContainer returns the name of the sidecar that writes to the volume, or "" if there is none.
func writingContainer(t workload.Template, volume string) string {
	writes := func(v workload.VolumeMount) bool { return v.Name == volume && !v.ReadOnly }
	for _, s := range t.Sidecars {
		if slices.ContainsFunc(s.Volumes, writes) && !slices.ContainsFunc(t.Volumes, writes) {
			return s.Name
		}
	}
	return ""
}

// isRedis reports whether proc, a process's directory in /proc, is that of a server that still runs.
func isRedis(proc string) bool {
	name, _ := os.ReadFile(proc + "/comm")
	return slices.Contains(redisPrograms, strings.TrimSpace(string(name)))
}

// worksIn reports whether the working directory, where Redis keeps its files, is in or below dir.
func worksIn(proc, dir string) bool {
	const maxDepth = 16
	want, _ := os.Stat(dir)
	for depth := range maxDepth {
		if above, err := os.Stat(proc + "/cwd" + strings.Repeat("/..", depth)); err == nil && os.SameFile(above, want) {
			return true
		}
	}
	return false
}

func hasAppendOnlyFile(proc string) bool {
	descriptors, _ := filepath.Glob(proc + "/fd/*")
	return slices.ContainsFunc(descriptors, func(fd string) bool {
		file, _ := os.Readlink(fd)
		return strings.HasSuffix(file, ".aof")
	})
}

// redisTitle matches the command line that a server gives itself, such as "redis-server *:6379".
var redisTitle = regexp.MustCompile(`^\S+ \S*:(\d+)`)

func redisPort(proc string) string {
	title, _ := os.ReadFile(proc + "/cmdline")
	if m := redisTitle.FindSubmatch(title); m != nil {
		return string(m[1])
	}
	return "6379"
}

// save returns once the server has written a snapshot that began after the call.
func (s redisServer) save(ctx context.Context) error {
	policy, err := s.call(ctx, "CONFIG", "GET", "save")
	if err != nil {
		return err
	}
	if strings.HasSuffix(policy, "save") {
		return nil // It is a cache, which would load an outdated snapshot at every start.
	}
	reply, err := s.callWhile(ctx, "in progress", "BGSAVE")
	if err != nil || !strings.Contains(reply, "saving started") {
		return cmp.Or(err, errors.New(reply))
	}
	info, err := s.callWhile(ctx, "rdb_bgsave_in_progress:1", "INFO", "persistence")
	if err != nil || !strings.Contains(info, "rdb_last_bgsave_status:ok") {
		return cmp.Or(err, errors.New("BGSAVE has failed; its log says why"))
	}
	return nil
}

// callWhile repeats a command for as long as its reply contains busy.
func (s redisServer) callWhile(ctx context.Context, busy string, command ...string) (string, error) {
	for {
		reply, err := s.call(ctx, command...)
		if err != nil || !strings.Contains(reply, busy) {
			return reply, err
		}
		if !retry.Sleep(ctx, redisPollInterval) {
			return "", ctx.Err()
		}
	}
}

// redisClient runs the instance's own client, which may connect from where the server trusts, and sees its secrets.
const redisClient = `
password=${REDISCLI_AUTH:-${FAIRLEAD_PASSWORD:-$(printenv "$FAIRLEAD_PASSWORD_VARIABLE" REDIS_PASSWORD VALKEY_PASSWORD | head -n 1)}}
[ -z "$password" ] || export REDISCLI_AUTH="$password"
client=$(command -v redis-cli || command -v valkey-cli || command -v keydb-cli) || { echo there is no redis-cli; exit 1; }
exec "$client" "$@"`

// call returns the server's reply, which may be an error message.
func (s redisServer) call(ctx context.Context, command ...string) (string, error) {
	password, variable := requiredPassword(s.inst.rec.Assignment.Template)
	result, err := s.inst.proc.Exec(ctx, driver.Command{
		Args:      slices.Concat([]string{"/bin/sh", "-c", redisClient, "sh", "-p", s.port}, command),
		Env:       map[string]string{"FAIRLEAD_PASSWORD": password, "FAIRLEAD_PASSWORD_VARIABLE": variable},
		Container: s.container,
	})
	reply := strings.TrimSpace(string(result.Output))
	if err == nil && result.Code != 0 {
		err = errors.New(reply)
	}
	return reply, err
}

var (
	requirePass       = regexp.MustCompile(`--requirepass\s+["']?([^\s"']+)`)
	variableReference = regexp.MustCompile(`^\$[({]?(\w+)[)}]?$`)
)

// requiredPassword returns the value of the --requirepass in t, or else the variable that it refers to.
func requiredPassword(t workload.Template) (password, variable string) {
	words := slices.Concat(t.Command, t.Container.Args, slices.Sorted(maps.Values(t.Env)))
	m := requirePass.FindStringSubmatch(strings.Join(words, " "))
	if m == nil {
		return "", ""
	}
	// In a template, $$ escapes the expansion of $(NAME), and reaches the program as one $.
	value := strings.ReplaceAll(m[1], "$$", "$")
	if reference := variableReference.FindStringSubmatch(value); reference != nil {
		return "", reference[1]
	}
	return value, ""
}
