//! Linters and type checkers for JavaScript, Python and shell.
//!
//! Every file is linted, and every file outside a `tests` directory is also type-checked, unless
//! `.config/lint-exempt.txt` lists it. The tools are installed in the cache on first use, so a tree
//! without such files needs neither npm nor pip.

use std::path::Path;
use std::process::Command;

use seawall_needs::Need;
use seawall_needs::catalog::{JAVASCRIPT_LINTERS, PYTHON_LINTERS, SHELLCHECK};

use crate::run::{self, Failure};
use crate::tidy::tree::Tree;
use crate::{files, setup};

const EXEMPT: &str = ".config/lint-exempt.txt";

/// The Python that the binary embeds runs inside Patroni, and so on Debian 12's Python.
const RUFF_VERSIONS: [&str; 2] =
    ["--target-version=py315", r#"--config=per-file-target-version={"crates/*/src/**" = "py311"}"#];
const MYPY_VERSION: &str = "--python-version=3.11";

const ESLINT_CONFIG: &str = r#"import js from "@eslint/js";
import globals from "globals";
export default [
  js.configs.recommended,
  { ignores: ["**/tests/**"], languageOptions: { globals: globals.browser } },
  { files: ["**/tests/**"], languageOptions: { globals: globals.node } },
];
"#;

struct Language {
    name: &'static str,
    extensions: &'static [&'static str],
    /// At exact versions or Debian's, so that a new release of a tool cannot fail an unchanged tree.
    tools: &'static Need,
    lint: Tool,
    type_check: Option<Tool>,
    /// For the negative control: a clean file, one that only the linter rejects, one that only the type checker does.
    samples: [&'static str; 3],
}

/// Checks `files`, whose paths are relative to `root`, and prints its findings. True if there are none.
type Tool = fn(tools: &Path, root: &Path, files: &[&str]) -> Result<bool, Failure>;

const LANGUAGES: &[Language] = &[
    Language {
        name: "JavaScript",
        extensions: &[".js", ".mjs", ".cjs"],
        tools: JAVASCRIPT_LINTERS,
        lint: eslint,
        type_check: Some(tsc),
        samples: [
            "export const title = document.title;\n",
            "const unused = 1;\nexport {};\n",
            "/** @type {number} */\nexport const count = \"one\";\n",
        ],
    },
    Language {
        name: "Python",
        extensions: &[".py"],
        tools: PYTHON_LINTERS,
        lint: ruff,
        type_check: Some(mypy),
        samples: ["COUNT: int = 1\n", "import os\n", "COUNT: int = \"one\"\n"],
    },
    Language {
        name: "shell",
        extensions: &[".sh"],
        tools: SHELLCHECK,
        lint: shellcheck,
        type_check: None,
        samples: ["#!/bin/sh\nls \"$1\"\n", "#!/bin/sh\nls $1\n", "#!/bin/sh\n"],
    },
];

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    run::reject_arguments("lint", args)?;
    let tree = Tree::read()?;
    let mut failed = Vec::new();
    for language in LANGUAGES {
        let files = language.files(&tree);
        println!("{}: {} files to check", language.name, files.len());
        if !files.is_empty() && !language.check(Path::new("."), &files)? {
            failed.push(language.name);
        }
    }
    if failed.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(format!("findings in {}", failed.join(" and "))))
    }
}

/// Shows that each tool accepts a clean file and rejects a faulty one.
pub(crate) fn negative_control() -> Result<(), Failure> {
    let root = run::target_dir().join("lint-samples");
    files::empty_dir(&root)?;
    for language in LANGUAGES {
        let [clean, lint_error, type_error] = language.samples;
        for (name, text, expected) in [
            ("clean", clean, true),
            ("lint_error", lint_error, false),
            ("type_error", type_error, language.type_check.is_none()),
            ("tests/lint_error", lint_error, false),
            ("tests/type_error", type_error, true),
        ] {
            let file = format!("{name}{}", language.extensions[0]);
            files::write(&root.join(&file), text)?;
            let passed = language.check(&root, &[&file])?;
            let outcome = if passed { "accepted" } else { "rejected" };
            if passed != expected {
                return Err(Failure::new(format!("{file} was wrongly {outcome}")));
            }
            println!("{file}: {outcome}, as expected");
        }
    }
    Ok(())
}

impl Language {
    fn files<'a>(&self, tree: &'a Tree) -> Vec<&'a str> {
        let is_exempt = |path: &str| tree.text(EXEMPT).lines().any(|line| line == path);
        let has_extension = |path: &str| self.extensions.iter().any(|extension| path.ends_with(extension));
        tree.files().map(|(path, _)| path).filter(|path| has_extension(path) && !is_exempt(path)).collect()
    }

    fn check(&self, root: &Path, files: &[&str]) -> Result<bool, Failure> {
        setup::require(&[self.tools])?;
        let tools = self.tools.dir();
        let is_source = |path: &&str| !path.split('/').any(|part| part == "tests");
        let sources: Vec<&str> = files.iter().copied().filter(is_source).collect();
        let linted = (self.lint)(&tools, root, files)?;
        let typed = match self.type_check {
            Some(type_check) if !sources.is_empty() => type_check(&tools, root, &sources)?,
            _ => true,
        };
        Ok(linted && typed)
    }
}

fn passes(command: &mut Command, root: &Path, files: &[&str]) -> Result<bool, Failure> {
    Ok(run::status(command.current_dir(root).args(files))?.success())
}

fn eslint(tools: &Path, root: &Path, files: &[&str]) -> Result<bool, Failure> {
    // Beside `node_modules`, where its imports resolve.
    let config = tools.join("eslint.config.mjs");
    files::write(&config, ESLINT_CONFIG)?;
    let mut eslint = run::command(tools.join("node_modules/.bin/eslint"));
    passes(eslint.args(["--max-warnings", "0", "--config"]).arg(config), root, files)
}

fn tsc(tools: &Path, root: &Path, files: &[&str]) -> Result<bool, Failure> {
    let mut tsc = run::command(tools.join("node_modules/.bin/tsc"));
    tsc.args(["--noEmit", "--allowJs", "--checkJs", "--strict", "--pretty", "false"]);
    tsc.args(["--target", "es2022", "--module", "es2022", "--moduleResolution", "bundler"]);
    let (status, output) = run::capture_unchecked(tsc.current_dir(root).args(files))?;
    let findings = tsc_findings(&output, files);
    for line in &findings {
        println!("{line}");
    }
    // A failure without output is a crash.
    Ok(findings.is_empty() && (status.success() || !output.is_empty()))
}

/// tsc also reports on exempt files that `files` import. This keeps the lines about `files` and the general errors.
fn tsc_findings<'a>(output: &'a str, files: &[&str]) -> Vec<&'a str> {
    let is_relevant =
        |line: &&str| line.starts_with("error") || files.iter().any(|file| line.starts_with(file));
    output.lines().filter(is_relevant).collect()
}

fn ruff(tools: &Path, root: &Path, files: &[&str]) -> Result<bool, Failure> {
    passes(
        run::command(tools.join("bin/ruff")).args(["check", "--no-cache"]).args(RUFF_VERSIONS),
        root,
        files,
    )
}

fn shellcheck(_: &Path, root: &Path, files: &[&str]) -> Result<bool, Failure> {
    passes(run::command("shellcheck").arg("--norc"), root, files)
}

fn mypy(tools: &Path, root: &Path, files: &[&str]) -> Result<bool, Failure> {
    let mut mypy = run::command("python3");
    mypy.env("PYTHONPATH", tools).args(["-m", "mypy", "--strict", "--follow-imports=silent", MYPY_VERSION]);
    passes(mypy.arg("--cache-dir").arg(run::target_dir().join("mypy")), root, files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_every_file_not_listed_as_exempt() {
        let tree = Tree::from_files(&[
            (EXEMPT, "# a comment\npage/old.js\ntests/old.py\n"),
            ("page/old.js", ""),
            ("page/new.js", ""),
            ("other/page/old.js", ""),
            ("tests/client.mjs", ""),
            ("tests/old.py", ""),
            ("tests/new.py", ""),
            ("page/data.json", ""),
        ]);
        assert_eq!(LANGUAGES[0].files(&tree), ["other/page/old.js", "page/new.js", "tests/client.mjs"]);
        assert_eq!(LANGUAGES[1].files(&tree), ["tests/new.py"]);
    }

    #[test]
    fn ignores_type_errors_in_imported_exempt_files() {
        let output = "old.js(1,1): error TS7006: a\nnew.js(2,1): error TS2322: b\nerror TS5023: c\n";
        assert_eq!(tsc_findings(output, &["new.js"]), ["new.js(2,1): error TS2322: b", "error TS5023: c"]);
    }
}
