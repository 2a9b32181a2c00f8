package logs

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestEarlierRelease_ArchivesStayReadable(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		for _, file := range [][2]string{
			{"failed-logs/A_web_web-00001_uid1", stamped("boom\n") + stamped("[fairlead] previous process exited: status 1\n")},
			{"failed-logs/A.token", "proof of A"},
			{"task-logs/B.json", `{"ID":"B","Service":"web","Revision":"web-00002","RevisionUID":"uid2","Token":"proof of B",` +
				`"IsTask":true,"Task":3,"Attempt":1,"Crashed":false,"Failed":true,"Bytes":70,"Added":"2000-01-01T00:00:00Z"}`},
			{"task-logs/B.log.1", stamped("one\n")},
			{"task-logs/B.log", stamped("two\n")},
			{"task-logs/damaged.json", "{"},
		} {
			appendText(t, filepath.Join(f.cfg.Dir, file[0]), file[1])
		}
		for range 2 {
			f.expect(workload.LogQuery{Service: "web", RevisionUIDs: []string{"uid1"}}, "boom,# process exited: status 1")
			f.expect(workload.LogQuery{Service: "web", RevisionUIDs: []string{"uid2"}, Task: new(int32(3))}, "one,two")
			if a, b := f.byID["A"].token(), f.byID["B"].token(); a != "proof of A" || b != "proof of B" {
				t.Errorf("tokens = %q, %q", a, b)
			}
			f.open(f.cfg)
		}
		if left, _ := filepath.Glob(filepath.Join(f.cfg.Dir, "[ft]*-logs")); len(left) > 0 {
			t.Errorf("%v are left", left)
		}
	})
}

func TestEarlierRelease_ShimKeepsLogging(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		p := f.start(instance(0, 0, "v1"))
		path := p.file.Path
		rotateAndPrint := func(text string) {
			must(t, os.Rename(path, path+".1"))
			appendText(t, path, stamped(text+"\n"))
		}
		appendText(t, path+".previous", stamped("crash hunter2\n")+stamped("[fairlead] previous process exited: status 7\n"))
		appendText(t, path, stamped("a\n"))
		const crash = "crash [redacted],# process exited: status 7"
		f.expect(workload.LogQuery{Service: "web", RevisionUIDs: []string{"v1"}, Previous: true}, crash)
		expect := f.follow(history())
		expect(crash + ",a")
		rotateAndPrint("b")
		expect("b")
		f.maintain()
		rotateAndPrint("c")
		expect("c")
		rotateAndPrint("d")
		rotateAndPrint("e")
		expect("d,e") // it had the file of c open
		p.exit("")
		f.expect(history(), crash+",a,b,# "+missingNote+",d,e")
	})
}

func TestEarlierRelease_ArchivesAreReadableOnAFullDisk(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		original := filepath.Join(f.cfg.Dir, "failed-logs/A_web_web-00001_uid1")
		appendText(t, original, stamped("boom\n"))
		query := workload.LogQuery{Service: "web", RevisionUIDs: []string{"uid1"}}
		f.disk.free = 0
		for range 2 {
			f.open(f.cfg)
			f.maintainFor(time.Minute)
			f.expect(query, "boom")
			f.expectProblems(fleet.ProblemLogsNotConverted)
		}
		f.disk.free = 50 << 30
		f.maintainFor(time.Minute)
		f.expectProblems()
		if _, err := os.Stat(original); err == nil {
			t.Error("the original is left")
		}
		f.open(f.cfg)
		f.expect(query, "boom")
	})
}
