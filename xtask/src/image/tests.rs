use std::io::Read;

use super::*;
use crate::manifests::DEPLOY;

fn entries(archive: &[u8]) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in tar::Archive::new(archive).entries().unwrap() {
        let mut entry = entry.unwrap();
        let place = entry.path().unwrap().display().to_string();
        let mut content = Vec::new();
        entry.read_to_end(&mut content).unwrap();
        found.insert(place, content);
    }
    found
}

#[test]
fn an_image_runs_the_program_and_user_of_the_dockerfile() {
    let folder = tempfile::tempdir().unwrap();
    // Any program that needs the C library.
    let program = Path::new("/bin/sh");
    let programs = ["slotmesh-agent", "slotmesh-router"].map(|name| (name, program.to_owned()));
    let image = Image::of("slotmesh-agent", &programs, Platform::here().unwrap()).unwrap();
    let archives = ["first", "second"].map(|name| {
        let archive = folder.path().join(name);
        let digest = image.write(&archive).unwrap();
        (digest, fs::read(archive).unwrap())
    });
    assert!(archives[0] == archives[1], "not the same bytes");

    let files = entries(&archives[0].1);
    let read = |name: &str| serde_json::from_slice::<Value>(&files[name]).unwrap();
    let blob = |descriptor: &Value| {
        let digest = descriptor["digest"].as_str().unwrap();
        let content = &files[&format!("blobs/{}", digest.replace(':', "/"))];
        assert_eq!(super::digest(content), digest);
        assert_eq!(descriptor["size"], content.len());
        content.clone()
    };
    let manifest = &read("index.json")["manifests"][0];
    assert_eq!(manifest["digest"], archives[0].0);
    // Nodes find a loaded image only by the very name that the manifests have.
    let name = &manifest["annotations"]["io.containerd.image.name"];
    let install = fs::read_to_string(Path::new(DEPLOY).join("install.yaml")).unwrap();
    let line = format!("value: {}\n", name.as_str().unwrap());
    assert!(install.contains(&line), "deploy/install.yaml lacks {name}");
    let manifest: Value = serde_json::from_slice(&blob(manifest)).unwrap();
    let config: Value = serde_json::from_slice(&blob(&manifest["config"])).unwrap();
    let layer = blob(&manifest["layers"][0]);
    assert_eq!(config["rootfs"]["diff_ids"][0], super::digest(&layer));
    assert_eq!(read("manifest.json")[0]["RepoTags"][0], image.reference);

    let dockerfile = fs::read_to_string(Path::new(DEPLOY).join("Dockerfile")).unwrap();
    let (_, stage) = dockerfile.split_once(" AS agent").unwrap();
    let user = config["config"]["User"].as_str().unwrap();
    let entrypoint = &config["config"]["Entrypoint"];
    for line in [format!("USER {user}"), format!("ENTRYPOINT {entrypoint}")] {
        assert!(stage.contains(&line), "no `{line}` in deploy/Dockerfile");
    }

    let layer = entries(&layer);
    for (name, program) in programs {
        assert_eq!(layer[name], fs::read(program).unwrap());
    }
    let libraries = layer.keys().filter(|place| place.contains(".so."));
    assert!(
        libraries.count() >= 2,
        "no loader, no C library: {:?}",
        layer.keys()
    );
}

#[test]
fn a_compressed_layer_is_named_by_its_stored_bytes_and_its_content() {
    let folder = tempfile::tempdir().unwrap();
    let programs = [("sh", "/bin/sh".into())];
    let image = Image::of("sh", &programs, Platform::here().unwrap()).unwrap();
    let archive = folder.path().join("image");
    let [first, second] = [(); 2].map(|()| image.write_as(&archive, Compression::Gzip).unwrap());
    assert_eq!(first, second, "not the same bytes");

    let files = entries(&fs::read(archive).unwrap());
    let blob =
        |digest: &Value| &files[&format!("blobs/{}", digest.as_str().unwrap().replace(':', "/"))];
    let manifest: Value = serde_json::from_slice(blob(&first.into())).unwrap();
    let config: Value = serde_json::from_slice(blob(&manifest["config"]["digest"])).unwrap();
    let layer = &manifest["layers"][0];
    assert_eq!(
        layer["mediaType"],
        "application/vnd.oci.image.layer.v1.tar+gzip"
    );
    let stored = blob(&layer["digest"]);
    assert_eq!(layer["digest"], digest(stored));
    let content = gzip("--decompress", stored).unwrap();
    assert_eq!(config["rootfs"]["diff_ids"][0], digest(&content));
    assert!(entries(&content).contains_key("sh"));
}
