package logs

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestFile_ReadFollowsRotation(t *testing.T) {
	j := &File{Path: filepath.Join(t.TempDir(), "x.log"), MaxSize: 4096}
	out, err := j.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	var m position
	var read bytes.Buffer
	drain := func() {
		buf := make([]byte, 1000)
		for {
			n, next, err := j.read(m, buf)
			if err != nil {
				t.Fatal(err)
			}
			if n == 0 {
				return
			}
			m = next
			read.Write(buf[:n])
		}
	}
	var want bytes.Buffer
	for i := range 2000 {
		line := fmt.Sprintf("line %d\n", i)
		want.WriteString(line)
		if _, err := out.WriteString(line); err != nil {
			t.Fatal(err)
		}
		if i%300 == 0 {
			drain()
		}
		if i%100 == 0 {
			if err := j.Rotate(); err != nil {
				t.Fatal(err)
			}
		}
	}
	drain()
	if !bytes.Equal(read.Bytes(), want.Bytes()) {
		t.Errorf("a follower read %d bytes of %d", read.Len(), want.Len())
	}
	for _, f := range []string{j.Path, j.rotatedPath()} {
		if st, err := os.Stat(f); err != nil || st.Size() > j.MaxSize+1000 {
			t.Errorf("%s: %v bytes, %v", f, st.Size(), err)
		}
	}
	lines, _, err := j.tail(3)
	if err != nil || len(lines) != 3 || string(lines[2]) != "line 1999" {
		t.Errorf("tail is %q, %v", lines, err)
	}
}

func TestFile_TailIncludesRotatedFile(t *testing.T) {
	j := &File{Path: filepath.Join(t.TempDir(), "x.log"), MaxSize: 10}
	if err := os.WriteFile(j.rotatedPath(), []byte("one\ntwo\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(j.Path, []byte("three\nunfinished"), 0o600); err != nil {
		t.Fatal(err)
	}
	lines, at, err := j.tail(2)
	if err != nil || len(lines) != 2 || string(lines[0]) != "two" || string(lines[1]) != "three" {
		t.Errorf("tail is %q, %v", lines, err)
	}
	buf := make([]byte, 100)
	if n, _, err := j.read(at, buf); err != nil || string(buf[:n]) != "unfinished" {
		t.Errorf("read after tail = %q, %v", buf[:n], err)
	}
}

func TestFile_ReadContinuesAfterDiscard(t *testing.T) {
	j := &File{Path: filepath.Join(t.TempDir(), "x.log"), MaxSize: 10}
	out, err := j.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	print := func(s string) {
		if _, err := out.WriteString(s); err != nil {
			t.Fatal(err)
		}
	}
	print("older output\n")
	if err := j.Rotate(); err != nil {
		t.Fatal(err)
	}
	print("read so far\n")
	_, m, err := j.tail(10)
	if err != nil {
		t.Fatal(err)
	}
	print("not read yet\n")
	st, err := os.Stat(j.Path)
	if err != nil {
		t.Fatal(err)
	}
	if err := j.discard(st.Size()); err != nil {
		t.Fatal(err)
	}
	print("after it\n")
	buf := make([]byte, 100)
	if n, _, err := j.read(m, buf); err != nil || string(buf[:n]) != "after it\n" {
		t.Errorf("read %q, %v", buf[:n], err)
	}
	if _, err := os.Stat(j.rotatedPath()); !os.IsNotExist(err) {
		t.Errorf("the rotated file was not removed: %v", err)
	}
}

func TestFile_InheritsPreviousOutput(t *testing.T) {
	dir := t.TempDir()
	newLog := func(name string, content string) *File {
		j := &File{Path: filepath.Join(dir, name), MaxSize: 1000}
		out, err := j.Open()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := out.WriteString(content); err != nil {
			t.Fatal(err)
		}
		if err := out.Close(); err != nil {
			t.Fatal(err)
		}
		return j
	}
	for name, c := range map[string]struct{ before, want string }{
		"whole lines":      {"FATAL: no database\n", "FATAL: no database|[fairlead] previous process exited: exit status 3|starting"},
		"no final newline": {"FATAL", "FATAL|[fairlead] previous process exited: exit status 3|starting"},
		"nothing":          {"", "[fairlead] previous process exited: exit status 3|starting"},
	} {
		before, now := newLog("before "+name, c.before), newLog("now "+name, "starting\n")
		if err := now.Inherit(before, "exit status 3"); err != nil {
			t.Fatal(err)
		}
		lines, _, err := now.tail(10)
		if got := string(bytes.Join(lines, []byte("|"))); err != nil || got != c.want {
			t.Errorf("%s: read %q, %v", name, got, err)
		}
		if err := before.Remove(); err != nil {
			t.Errorf("%s: cannot remove the previous log: %v", name, err)
		}
		if lines, _, _ := now.tail(10); len(lines) < 2 {
			t.Errorf("%s: removing the previous log deleted the inherited lines", name)
		}
	}
}
