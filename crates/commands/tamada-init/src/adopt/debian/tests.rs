use super::*;

struct Host {
    base: PathBuf,
    debian: Debian,
    cluster: Cluster,
    member: Member,
}

impl Host {
    /// As `pg_createcluster 15 main` leaves it. `settings` are those of its `postgresql.conf`.
    fn new(test: &str, settings: &str) -> Self {
        let base = std::env::temp_dir().join(format!("tamada-debian-{test}-{}", std::process::id()));
        for directory in ["etc/15/main/conf.d", "data/global", "placeholder"] {
            fs::create_dir_all(base.join(directory)).unwrap();
        }
        let host = Self {
            debian: Debian { root: base.join("etc"), placeholder: base.join("placeholder") },
            cluster: Cluster(base.join("etc/15/main")),
            member: Member { data_dir: base.join("data"), config_dir: base.join("data") },
            base,
        };
        host.write("etc/15/main/postgresql.conf", settings);
        host.write("etc/15/main/pg_hba.conf", "local all all peer");
        host
    }

    fn write(&self, path: &str, text: &str) {
        fs::write(self.base.join(path), text.replace("BASE", &self.base.to_string_lossy())).unwrap();
    }

    fn endangering(&self) -> Vec<String> {
        self.debian.endangering(&self.member).iter().map(Cluster::name).collect()
    }

    fn files(&self) -> Vec<(PathBuf, Option<Vec<u8>>)> {
        entries(&self.cluster.0).into_iter().map(|path| (path.clone(), fs::read(path).ok())).collect()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.base).unwrap();
    }
}

#[test]
fn the_data_directory_is_found_however_debian_names_it() {
    let host = Host::new("names", "");
    std::os::unix::fs::symlink("data", host.base.join("it's")).unwrap();
    host.write("etc/15/main/conf.d/own.conf", "Data_Directory 'BASE/data/' # moved");
    for (settings, is_found) in [
        ("data_directory = 'BASE/data'", true),
        ("data_directory='BASE/it''s'", true),
        ("data_directory = 'BASE'", true),
        ("data_directory = '/other'\ninclude_dir = 'conf.d'", true),
        ("include_dir = 'conf.d'\ndata_directory = '/other'", false),
        ("#data_directory = 'BASE/data'\ninclude 'postgresql.conf'", false),
    ] {
        host.write("etc/15/main/postgresql.conf", settings);
        assert_eq!(host.endangering() == ["15/main"], is_found, "{settings}");
    }
    std::os::unix::fs::symlink(&host.member.data_dir, host.cluster.0.join(DATA_LINK)).unwrap();
    assert_eq!(host.endangering(), ["15/main"]);
}

#[test]
fn files_that_are_set_aside_come_back_from_any_step() {
    let host = Host::new("aside", "data_directory = 'BASE/data'");
    let (before, aside) = (host.files(), host.cluster.0.join(ASIDE));
    assert!(!host.cluster.is_read_by(&host.member));
    for moved in 0..=3 {
        for is_continued in [false, true] {
            fs::create_dir(&aside).unwrap();
            ["conf.d", HBA, CONF][..moved].iter().for_each(|it| move_into(&aside, &host.cluster.0.join(it)).unwrap());
            if is_continued {
                (0..2).for_each(|_| host.cluster.set_aside().unwrap());
                assert!(host.debian.clusters().is_empty() && host.cluster.0.join(HBA).exists());
            }
            host.cluster.put_back().unwrap();
            assert_eq!(host.files(), before);
        }
    }
}

#[test]
fn a_cluster_whose_files_are_in_use_gets_the_placeholder_while_there_is_data() {
    let host = Host::new("in-use", "include 'postgresql.base.conf'");
    host.write("etc/15/main/postgresql.base.conf", "data_directory = 'BASE/data'\nwork_mem = 9MB\n");
    host.write("data/postgresql.conf", "hba_file = 'BASE/etc/15/main/pg_hba.conf'");
    assert!(host.cluster.is_read_by(&host.member) && !was_last_started_by_an_agent(&host.member.data_dir));
    host.write("data/postgresql.conf", "");
    host.write(
        "data/postmaster.opts",
        r#"postgres "--config-file=BASE/etc/15/main/postgresql.conf" "--cluster_name=a""#,
    );
    assert!(host.cluster.is_read_by(&host.member) && was_last_started_by_an_agent(&host.member.data_dir));

    host.debian.give_placeholder(&host.cluster, &host.member).unwrap();
    assert!(host.endangering().is_empty() && is_same(&host.cluster.data_dir(), &host.debian.placeholder));
    assert_eq!(Conf::read(&host.cluster.0.join(CONF)).values("work_mem").collect::<Vec<_>>(), ["9MB"]);
    fs::remove_dir(&host.debian.placeholder).unwrap();
    assert_eq!(host.endangering(), ["15/main"]);
    fs::create_dir(&host.debian.placeholder).unwrap();
    fs::remove_dir_all(&host.member.data_dir).unwrap();
    assert!(!host.cluster.data_dir().exists());
}
