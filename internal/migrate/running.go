package migrate

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

var errInstancesRun = errors.New("instances of the earlier release still run, and cannot be adopted")

// checkInstancesStopped returns an error if a process still runs for one of the instance records in dir. A host
// without those records would start a second instance beside it, even of an exclusive service.
func checkInstancesStopped(dir string) error {
	records, err := readFiles(dir)
	if err != nil || len(records) == 0 {
		return fsutil.IgnoreNotExist(err)
	}
	processes, err := os.ReadDir("/proc")
	if err != nil {
		return err
	}
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // without it, the environment still identifies processes
	recorded := map[string]bool{}
	for _, content := range records {
		if r := decode(content); r.text("boot") == string(bytes.TrimSpace(boot)) {
			recorded[strconv.FormatInt(r.number("pid"), 10)] = true
		}
	}
	var running []string
	for _, p := range processes {
		environment, _ := os.ReadFile(filepath.Join("/proc", p.Name(), "environ")) // empty once it has exited
		_, instance, _ := strings.Cut("\x00"+string(environment), "\x00FAIRLEAD_INSTANCE=")
		instance, _, _ = strings.Cut(instance, "\x00")
		// A record lacks the pid while its process starts, and a program may overwrite its environment.
		if records.has(instance+".json") || recorded[p.Name()] && len(environment) > 0 {
			running = append(running, p.Name())
		}
	}
	if len(running) == 0 {
		return nil
	}
	return fmt.Errorf("%w: end the processes %s or, if they are other programs, empty %s", errInstancesRun, strings.Join(running, " "), dir)
}
