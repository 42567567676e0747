---
# The hosts that the cluster has, and the inventory lacks. The first survey may have found the agents stopped.
- name: Survey the cluster again
  ansible.builtin.import_tasks: host.yml

- name: Stop if the cluster has not listed its hosts
  ansible.builtin.fail:
    msg: The cluster did not answer, so nothing is removed. See `tamadactl why`, and run this again.
  when: tamada_remove | length > 0 and none in [tamada_found.list, tamada_found.store, tamada_found.pooler, tamada_found.why]

- name: Remove the hosts in tamada_remove
  ansible.builtin.include_tasks: remove.yml
  loop: "{{ tamada_remove | select('in', tamada_in_cluster + tamada_record.hosts | map(attribute='name') | list) }}"
  loop_control: {loop_var: tamada_leaving}

- name: Name the hosts that the inventory lacks
  ansible.builtin.debug:
    msg: "WARNING: {{ item }} is not in the inventory, and stays in the cluster. To remove it, give -e '{tamada_remove: [{{ item }}]}'."
  loop: "{{ tamada_in_cluster | reject('in', tamada_names + tamada_remove) }}"
