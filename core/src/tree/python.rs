//! Python bindings for Merkle trees, documented in `_tree.pyi`.

use pyo3::exceptions::{PyIndexError, PyValueError};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

use crate::format::{sha256, Hash32};

fn check_leaves(data: &[u8], leaf_bytes: usize) -> PyResult<()> {
    if leaf_bytes == 0 || data.len() % leaf_bytes != 0 {
        let message = "data is not a whole number of leaves";
        return Err(PyValueError::new_err(message));
    }
    Ok(())
}

fn hash32(bytes: &[u8]) -> PyResult<Hash32> {
    bytes
        .try_into()
        .map_err(|_| PyValueError::new_err("hash must be 32 bytes"))
}

#[pyfunction]
#[pyo3(signature = (data, leaf_bytes, threads = 1))]
fn tree_root<'py>(
    py: Python<'py>,
    data: PyBackedBytes,
    leaf_bytes: usize,
    threads: usize,
) -> PyResult<Bound<'py, PyBytes>> {
    check_leaves(&data, leaf_bytes)?;
    let root = py.detach(|| super::root_threaded(&data, leaf_bytes, threads));
    Ok(PyBytes::new(py, &root))
}

#[pyfunction]
fn tree_subtree_roots<'py>(
    py: Python<'py>,
    hashes: PyBackedBytes,
    width: usize,
) -> PyResult<Bound<'py, PyBytes>> {
    if !width.is_power_of_two() || hashes.len() % 32 != 0 || hashes.len() / 32 % width != 0 {
        let message = "hashes must form complete subtrees whose width is a power of two";
        return Err(PyValueError::new_err(message));
    }
    let level = hashes
        .chunks_exact(32)
        .map(hash32)
        .collect::<PyResult<_>>()?;
    let roots = py.detach(|| super::subtree_roots(level, width));
    Ok(PyBytes::new(py, roots.as_flattened()))
}

#[pyfunction]
fn tree_inclusion_paths<'py>(
    py: Python<'py>,
    data: PyBackedBytes,
    leaf_bytes: usize,
    indices: Vec<usize>,
) -> PyResult<Vec<Bound<'py, PyBytes>>> {
    check_leaves(&data, leaf_bytes)?;
    let paths = py
        .detach(|| super::inclusion_paths(super::leaf_hashes(&data, leaf_bytes), &indices))
        .ok_or_else(|| PyIndexError::new_err("leaf index out of range"))?;
    let as_bytes = |path: &Vec<Hash32>| PyBytes::new(py, path.as_flattened());
    Ok(paths.iter().map(as_bytes).collect())
}

#[pyfunction]
fn tree_verify_inclusion(
    leaf_hash: PyBackedBytes,
    index: u64,
    size: u64,
    path: PyBackedBytes,
    root: PyBackedBytes,
) -> PyResult<bool> {
    if path.len() % 32 != 0 {
        return Err(PyValueError::new_err(
            "path length must be a multiple of 32 bytes",
        ));
    }
    let nodes: Vec<Hash32> = path.chunks_exact(32).map(hash32).collect::<PyResult<_>>()?;
    let (leaf_hash, root) = (hash32(&leaf_hash)?, hash32(&root)?);
    Ok(super::verify_inclusion(
        &leaf_hash, index, size, &nodes, &root,
    ))
}

#[pyfunction]
fn tree_root_of_cut<'py>(
    py: Python<'py>,
    data: PyBackedBytes,
    leaf_bytes: usize,
) -> PyResult<Bound<'py, PyBytes>> {
    check_leaves(&[], leaf_bytes)?;
    let root = py.detach(|| super::root_of_chunks(&data, leaf_bytes));
    Ok(PyBytes::new(py, &root))
}

#[pyfunction]
fn short_sha256<'py>(py: Python<'py>, data: &[u8]) -> Bound<'py, PyBytes> {
    PyBytes::new(py, &sha256(data))
}

#[pyfunction]
fn tree_lanes() -> usize {
    super::lanes()
}

pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    m.add_function(wrap_pyfunction!(short_sha256, m)?)?;
    m.add_function(wrap_pyfunction!(tree_lanes, m)?)?;
    m.add_function(wrap_pyfunction!(tree_root, m)?)?;
    m.add_function(wrap_pyfunction!(tree_root_of_cut, m)?)?;
    m.add_function(wrap_pyfunction!(tree_subtree_roots, m)?)?;
    m.add_function(wrap_pyfunction!(tree_inclusion_paths, m)?)?;
    m.add_function(wrap_pyfunction!(tree_verify_inclusion, m)?)
}
