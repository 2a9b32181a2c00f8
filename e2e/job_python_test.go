//go:build integration

package e2e

import (
	"path/filepath"
	"testing"
)

func TestJob_PythonFromSourceDirectory(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	dir := filepath.Dir(writeProgram(t, "main.py", `
import os
index, count = int(os.environ["CLOUD_RUN_TASK_INDEX"]), int(os.environ["CLOUD_RUN_TASK_COUNT"])
open("scratch", "x").close()  # each attempt has its own copy of the directory
if index == 1 and os.environ["CLOUD_RUN_TASK_ATTEMPT"] == "0":
    os._exit(1)
print(sum(range(index, 10, count)), open("key").read().upper())
`))
	w.must("secret", "set", "key", "--from-file", writeProgram(t, "key", "hunter2"))
	w.must("job", "deploy", "sum", "--tasks", "2", "--source", dir, "--secret", "./key=key", "--wait", "--", "python3", "main.py")
	w.expectLines([]string{"[task 0] 20 HUNTER2", "[task 1, retry 1] 25 HUNTER2"}, "logs", "sum")
}
