package compose

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

// This file keeps someone else's project from sending the user's other files to its own image.

// rootVariable names the directory that the user lets a project read, in place of the default.
const rootVariable = "FAIRLEAD_PROJECT_ROOT"

// projectRoot returns the directory that holds what the project in dir may read: its Git repository, or else dir.
// environ must not include the project's own variables.
func projectRoot(dir string, environ types.Mapping) string {
	if root := environ[rootVariable]; root != "" {
		return fsutil.ResolveLinks(absolute(root))
	}
	for above := dir; above != filepath.Dir(above) && above != environ["HOME"]; above = filepath.Dir(above) {
		if _, err := os.Stat(filepath.Join(above, ".git")); err == nil {
			return fsutil.ResolveLinks(above)
		}
	}
	return fsutil.ResolveLinks(dir)
}

// inProject reports whether the project may read name, wherever its links lead. Git's files may hold credentials.
func (t *translator) inProject(name string) bool {
	rel, err := filepath.Rel(t.root, fsutil.ResolveLinks(name))
	return err == nil && filepath.IsLocal(rel) && !slices.Contains(strings.Split(filepath.ToSlash(rel), "/"), ".git")
}

// mayRead is like inProject, and refuses the field if not.
func (t *translator) mayRead(field, name string) bool {
	ok := t.inProject(name)
	if !ok {
		t.refuse(field, "the host path "+name, "move it into the project, or set $"+rootVariable+" to a directory that holds both")
	}
	return ok
}

// checkLoadedFiles checks the files that compose-go will read by itself. It must not even open others, because its
// errors quote them.
func (t *translator) checkLoadedFiles(files []File, o Options) {
	dir := absolute(filepath.Dir(files[0].Name))
	t.root = projectRoot(dir, types.NewMapping(o.Environ))
	if len(o.EnvFiles) == 0 && !t.mayRead(".env", filepath.Join(dir, ".env")) {
		return
	}
	env, _ := o.environment(dir) // load reports the error
	t.followed = map[[2]string]bool{}
	for _, f := range files {
		// The user has chosen any other file, which may also be a pipe.
		if name := absolute(f.Name); filepath.Dir(name) == dir && !strings.HasPrefix(name, "/dev/") {
			t.mayRead(filepath.Base(name), name)
		}
		t.checkReferences(f, dir, env)
	}
}

// checkReferences checks the size of f, and the files that it includes or extends, whose paths are relative to dir. Below the top,
// env is nil, and it refuses the forms for which it might find other files than compose-go does.
func (t *translator) checkReferences(f File, dir string, env types.Mapping) {
	top := env != nil
	resolve := func(field string, value any) string {
		name, _ := value.(string)
		if !top && strings.Contains(name, "$") {
			t.refuse(field, "a variable in the path "+name+" of an included or extended file", "write the path out")
		}
		if name, _ = t.size.substitute(name, env.Resolve); name == "" || filepath.IsAbs(name) {
			return name
		}
		return filepath.Join(dir, name)
	}
	roots, err := userfile.YAML(f.Name, f.Text)
	if t.givesUp(cmp.Or(err, t.size.addBytes(len(f.Text)))) {
		return
	}
	for _, root := range roots {
		var fields map[string]any
		err := root.Decode(&fields)
		services, _ := fields["services"].(map[string]any)
		if t.givesUp(cmp.Or(err, t.size.addDocument(services, env.Resolve))) {
			return
		}
		t.checkWritten(f.Name, nil, root)
		if top {
			t.documents = append(t.documents, sourceDocument{f.Name, root})
		} else {
			t.documents = slices.Insert(t.documents, 0, sourceDocument{f.Name, root})
		}
		for name, s := range services {
			field := "services." + name + ".extends.file"
			if file := resolve(field, fieldOf(fieldOf(s, "extends"), "file")); file != "" {
				t.follow(field, file, filepath.Dir(file))
			}
		}
		for _, entry := range listOf(fields["include"]) {
			if path, ok := entry.(string); ok {
				entry = map[string]any{"path": path}
			}
			base, envFiles := resolve("include", fieldOf(entry, "project_directory")), listOf(fieldOf(entry, "env_file"))
			if !top && (base != "" || len(envFiles) > 0) {
				t.refuse("include", "env_file or project_directory in an included file's own include", "include it from the main file")
			}
			for _, path := range listOf(fieldOf(entry, "path")) {
				file := resolve("include", path)
				base = cmp.Or(base, filepath.Dir(file))
				t.include(file, base)
			}
			if len(envFiles) == 0 {
				t.checkIncludedVariables("include", filepath.Join(base, ".env"))
			}
			for _, path := range envFiles {
				if file := resolve("include.env_file", path); file != os.DevNull {
					t.checkIncludedVariables("include.env_file", file)
				}
			}
		}
	}
}

// checkIncludedVariables checks a file of variables that compose-go will parse without [parseDotenv].
func (t *translator) checkIncludedVariables(field, file string) {
	if !t.mayRead(field, file) {
		return
	}
	if text, err := userfile.ReadText(file); err == nil { // compose-go reports one that it needs and cannot read
		t.givesUp(checkQuotes(file, text))
	}
}

// givesUp reports err, which may be nil. After the first, it returns true, and nothing more may be loaded.
func (t *translator) givesUp(err error) bool {
	if err != nil {
		t.add(manifest.Invalid, "", "%v", err)
		t.gaveUp = true
	}
	return t.gaveUp
}

// follow checks a file that is extended or included, unless t.followed has it with that directory.
func (t *translator) follow(field, file, dir string) {
	key := [2]string{file, dir}
	if t.gaveUp || t.followed[key] || !t.mayRead(field, file) {
		return
	}
	t.followed[key] = true
	text, err := userfile.Read(file, userfile.MaxManifestBytes)
	if !errors.Is(err, fs.ErrNotExist) && !t.givesUp(err) { // compose-go reports a missing one that it needs
		t.checkReferences(File{file, text}, dir, nil)
	}
}

// include is like follow, but counts a file each time, because its services are merged each time.
func (t *translator) include(file, dir string) {
	if key := [2]string{file, dir}; !t.followed[key] { // otherwise it is extended, or compose-go reports a cycle
		t.follow("include", file, dir)
		delete(t.followed, key)
	}
}

// readServiceFiles reads the files of variables and labels that the project's services name.
func (t *translator) readServiceFiles() error {
	for name, s := range t.project.Services {
		for i, f := range s.EnvFiles {
			s.EnvFiles[i].Format = cmp.Or(f.Format, checkedFormat)
			t.mayRead("services."+name+".env_file", f.Path)
		}
		for _, file := range s.LabelFiles {
			t.mayRead("services."+name+".label_file", file)
		}
	}
	if t.hasErrors {
		return nil
	}
	for _, name := range t.project.ServiceNames() { // one at a time, to stop at the limit
		alone := &types.Project{Environment: t.project.Environment, Services: types.Services{name: t.project.Services[name]}}
		alone, err := alone.WithServicesEnvironmentResolved(false)
		if err == nil {
			alone, err = alone.WithServicesLabelsResolved(false)
		}
		if err != nil {
			return err
		}
		s := alone.Services[name]
		t.project.Services[name] = s
		if err := t.size.addBytes(bytesIn(s.Environment.ToMapping()) + bytesIn(s.Labels)); err != nil {
			return err
		}
	}
	return nil
}

func fieldOf(mapping any, name string) any {
	fields, _ := mapping.(map[string]any)
	return fields[name]
}

// listOf returns the items of a field that holds one value or a list.
func listOf(value any) []any {
	if list, ok := value.([]any); ok || value == nil {
		return list
	}
	return []any{value}
}
