-- One row for each path in each backup. A row version is valid from from_epoch up to, but excluding, until.
CREATE OR REPLACE VIEW files AS
  WITH RECURSIVE
    entry_versions AS MATERIALIZED (
      SELECT *, lead(from_epoch, 1, 18446744073709551615::UBIGINT)
        OVER (PARTITION BY backup_set, parent, name ORDER BY from_epoch, seq) AS until
      FROM entries WHERE from_epoch NOT IN (SELECT epoch FROM voids)),
    inode_versions AS (
      SELECT *, lead(from_epoch, 1, 18446744073709551615::UBIGINT)
        OVER (PARTITION BY backup_set, lin ORDER BY from_epoch, seq) AS until
      FROM inodes WHERE from_epoch NOT IN (SELECT epoch FROM voids)),
    paths AS (
      SELECT DISTINCT backup_set, 1::UBIGINT AS lin, '' AS path, 0::UBIGINT AS from_epoch,
        18446744073709551615::UBIGINT AS until
      FROM backups
      UNION ALL
      SELECT e.backup_set, e.lin, p.path || '/' || coalesce(try(decode(e.name)), e.name::VARCHAR),
        greatest(p.from_epoch, e.from_epoch), least(p.until, e.until)
      FROM paths p JOIN entry_versions e ON e.backup_set = p.backup_set AND e.parent = p.lin
      WHERE NOT e.removed AND greatest(p.from_epoch, e.from_epoch) < least(p.until, e.until))
  SELECT b.backup, b.policy, b.time, p.path,
    CASE i.kind WHEN 1 THEN 'pipe' WHEN 2 THEN 'character device' WHEN 4 THEN 'directory' WHEN 6 THEN 'block device'
      WHEN 8 THEN 'file' WHEN 10 THEN 'symlink' WHEN 12 THEN 'socket' END AS kind,
    i.size, i.mode, i.uid, i.gid, try(make_timestamp(i.mtime_s * 1000000 + i.mtime_ns // 1000)) AS mtime, i.lin
  FROM paths p
  JOIN inode_versions i ON i.backup_set = p.backup_set AND i.lin = p.lin
  JOIN backups b ON b.backup_set = p.backup_set
    AND b.backup >= greatest(p.from_epoch, i.from_epoch) AND b.backup < least(p.until, i.until)
  WHERE p.path <> '' AND NOT i.removed;
